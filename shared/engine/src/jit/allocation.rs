//! Assigns physical registers to the body of a loop, which has no branches.
//!
//! A value is loaded just before it is needed. If no register is free, the value whose next use is furthest away is
//! evicted (Belady's rule), and spilled to the frame unless it is in memory already.

use super::encoder::REGISTERS;
use super::vector::{FAILURE_VECTOR, VectorAddress, VectorInstruction, VectorLoop};

/// The next use of a value that is not needed again.
const NEVER: usize = usize::MAX;

/// Allocates registers for `body`, in which a virtual register is the index of the instruction that defines it.
pub(super) fn allocate(body: &[VectorInstruction<usize>], vectors: usize) -> VectorLoop {
    let operands = |instruction: &VectorInstruction<usize>| match *instruction {
        VectorInstruction::Load(..) => None,
        VectorInstruction::Store(_, value) => Some([value; 3]),
        VectorInstruction::Apply(.., values) => Some(values),
    };
    let mut next_use = vec![NEVER; body.len()];
    // For each instruction, the position of the next use of each of its operands.
    let mut later_uses = vec![[NEVER; 3]; body.len()];
    for (index, instruction) in body.iter().enumerate().rev() {
        if let Some(values) = operands(instruction) {
            later_uses[index] = values.map(|value| next_use[value]);
            values.into_iter().for_each(|value| next_use[value] = index);
        }
    }
    let converts = body.iter().any(|instruction| match *instruction {
        VectorInstruction::Load(_, address) | VectorInstruction::Store(address, _) => {
            matches!(address, VectorAddress::Column { format: Some(format), .. } if !format.is_slice())
        }
        VectorInstruction::Apply(..) => false,
    });
    let mut allocator = Allocator {
        next_use,
        homes: vec![None; body.len()],
        held: vec![None; REGISTERS.len() - usize::from(converts)],
        free_spills: Vec::new(),
        out: VectorLoop { vectors, body: Vec::new(), frame_vectors: FAILURE_VECTOR + 1 },
    };
    for (instruction, later_uses) in body.iter().zip(later_uses) {
        match *instruction {
            VectorInstruction::Load(value, address) => allocator.homes[value] = Some(address),
            VectorInstruction::Store(address, value) => {
                let [register, ..] = allocator.read([value; 3], later_uses);
                allocator.out.body.push(VectorInstruction::Store(address, register));
            }
            VectorInstruction::Apply(value, operation, values) => {
                let registers = allocator.read(values, later_uses);
                let target = allocator.assign(value);
                allocator.out.body.push(VectorInstruction::Apply(target, operation, registers));
            }
        }
    }
    allocator.out
}

struct Allocator {
    next_use: Vec<usize>,
    /// Where each value can be loaded from.
    homes: Vec<Option<VectorAddress>>,
    /// The value in each of [`REGISTERS`]. If elements are converted, the encoder reserves the last register.
    held: Vec<Option<usize>>,
    free_spills: Vec<usize>,
    out: VectorLoop,
}

impl Allocator {
    /// Loads an instruction's operands, and returns their registers. Loading one operand never evicts another, because
    /// the operands have the nearest next use.
    fn read(&mut self, values: [usize; 3], later_uses: [usize; 3]) -> [u8; 3] {
        let registers = values.map(|value| self.load(value));
        for (value, later_use) in values.into_iter().zip(later_uses) {
            self.next_use[value] = later_use;
            if later_use == NEVER
                && let Some(VectorAddress::Frame(spill)) = self.homes[value].take()
                && spill > FAILURE_VECTOR
            {
                self.free_spills.push(spill);
            }
        }
        registers
    }

    fn load(&mut self, value: usize) -> u8 {
        if let Some(index) = self.held.iter().position(|held| *held == Some(value)) {
            return REGISTERS[index];
        }
        let register = self.assign(value);
        let home = self.homes[value].expect("a value that is in no register is in memory");
        self.out.body.push(VectorInstruction::Load(register, home));
        register
    }

    /// Frees a register for `value`, and returns it.
    fn assign(&mut self, value: usize) -> u8 {
        let next_use = |index: &usize| self.held[*index].map_or(NEVER, |held| self.next_use[held]);
        let index = (0..self.held.len()).max_by_key(next_use).unwrap_or(0);
        if let Some(evicted) = self.held[index].replace(value)
            && self.next_use[evicted] != NEVER
            && self.homes[evicted].is_none()
        {
            let spill = self.free_spills.pop().unwrap_or(self.out.frame_vectors);
            self.out.frame_vectors = self.out.frame_vectors.max(spill + 1);
            self.homes[evicted] = Some(VectorAddress::Frame(spill));
            self.out.body.push(VectorInstruction::Store(VectorAddress::Frame(spill), REGISTERS[index]));
        }
        REGISTERS[index]
    }
}
