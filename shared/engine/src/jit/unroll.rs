//! Builds the loops of a segment from its operations on one vector.
//!
//! A long chain of dependent operations, such as a polynomial, leaves most of a processor idle. The operations of
//! several vectors are therefore interleaved, as far as the registers allow.

use super::allocation::allocate;
use super::operations::VectorNode;
use super::vector::{FAILURE_VECTOR, SUM_VECTORS, VectorAddress, VectorInstruction, VectorLoop, VectorOperation};
use std::collections::BTreeMap;

/// A segment with more nodes than this interleaves at most four vectors, so that it fits in the instruction cache.
const WIDE_NODES_MAX: usize = 256;
/// A rough processor model: the instruction latency, the issue width, and the size of the out-of-order window.
const LATENCY_CYCLES: f64 = 3.0;
const INSTRUCTIONS_PER_CYCLE: f64 = 4.0;
const LOOKAHEAD_INSTRUCTIONS: f64 = 64.0;

/// Returns a segment's loops in execution order, widest first. The last handles [`SUM_VECTORS`] vectors per iteration.
pub(super) fn vector_loops(nodes: &[VectorNode]) -> Vec<VectorLoop> {
    let latency = LATENCY_CYCLES * longest_chain(nodes) as f64;
    let (mut loops, mut least_cycles) = (Vec::new(), f64::INFINITY);
    for width in [1, 2, 4, 8].into_iter().filter(|width| *width <= 4 || nodes.len() <= WIDE_NODES_MAX) {
        let vectors = width.max(SUM_VECTORS);
        let candidate = allocate(&interleave(nodes, vectors, width), vectors);
        let group = (candidate.body.len() * width) as f64 / vectors as f64;
        let waiting = latency / (1.0 + LOOKAHEAD_INSTRUCTIONS / group);
        let cycles = waiting.max(group / INSTRUCTIONS_PER_CYCLE) / width as f64;
        if cycles < least_cycles {
            least_cycles = cycles;
            loops.retain(|other: &VectorLoop| other.vectors < vectors);
            loops.insert(0, candidate);
        }
    }
    loops
}

fn longest_chain(nodes: &[VectorNode]) -> usize {
    let mut lengths: Vec<usize> = Vec::with_capacity(nodes.len());
    for node in nodes {
        lengths.push(match *node {
            VectorNode::Apply(_, [a, b, c]) => 1 + lengths[a].max(lengths[b]).max(lengths[c]),
            _ => 0,
        });
    }
    lengths.into_iter().max().unwrap_or(0)
}

/// Unrolls `nodes` over `vectors` vectors, interleaving the instructions of `width` vectors at a time.
fn interleave(nodes: &[VectorNode], vectors: usize, width: usize) -> Vec<VectorInstruction<usize>> {
    let mut body = VirtualBody::default();
    let mut registers = vec![0; vectors * nodes.len()];
    for first in (0..vectors).step_by(width) {
        for (index, node) in nodes.iter().enumerate() {
            for vector in first..first + width {
                let own = &mut registers[vector * nodes.len()..];
                match *node {
                    VectorNode::Column(position, format) => {
                        own[index] = body.load(VectorAddress::Column { position, vector, format });
                    }
                    VectorNode::Uniform(address) => own[index] = body.load(address),
                    VectorNode::Apply(operation, of) => own[index] = body.apply(operation, of.map(|node| own[node])),
                    VectorNode::Store { position, format, value } => {
                        body.store(VectorAddress::Column { position, vector, format }, own[value]);
                    }
                    VectorNode::Sum(value) => body.fold(vector % SUM_VECTORS, VectorOperation::AddFloat, own[value]),
                    VectorNode::Fail(value) => body.fold(FAILURE_VECTOR, VectorOperation::Or, own[value]),
                }
            }
        }
    }
    for (address, register) in body.contents.split_off(&VectorAddress::Frame(0)) {
        body.store(address, register);
    }
    body.instructions
}

/// The body of a loop. A virtual register is the index of the instruction that defines it.
#[derive(Default)]
struct VirtualBody {
    instructions: Vec<VectorInstruction<usize>>,
    /// The register with the current value of each address that was read. The frame is written back at the end.
    contents: BTreeMap<VectorAddress, usize>,
}

impl VirtualBody {
    fn load(&mut self, address: VectorAddress) -> usize {
        let register = self.instructions.len();
        *self.contents.entry(address).or_insert_with(|| {
            self.instructions.push(VectorInstruction::Load(register, address));
            register
        })
    }

    fn apply(&mut self, operation: VectorOperation, operands: [usize; 3]) -> usize {
        let register = self.instructions.len();
        self.instructions.push(VectorInstruction::Apply(register, operation, operands));
        register
    }

    fn store(&mut self, address: VectorAddress, register: usize) {
        self.instructions.push(VectorInstruction::Store(address, register));
    }

    /// Combines `value` with an accumulator in the frame.
    fn fold(&mut self, accumulator: usize, operation: VectorOperation, value: usize) {
        let before = self.load(VectorAddress::Frame(accumulator));
        let after = self.apply(operation, [before, value, value]);
        self.contents.insert(VectorAddress::Frame(accumulator), after);
    }
}
