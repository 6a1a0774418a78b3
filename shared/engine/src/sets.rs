//! Replaces a long chain of comparisons with constants, as `x in (1, 5, ..)` gives, by a lookup in a hash table.
//!
//! The intermediate representation keeps the comparisons, because pruning by statistics analyses them.

use super::lanes::Lanes;
use quipu_ir::{BinaryOperation, Comparison, Operation, Register, TypedFormula};

/// With fewer members, the interpreter's comparisons are about as fast as a lookup.
const MEMBERS_MIN: usize = 12;
/// Bounds the memory of a formula whose chains share their comparisons.
const SETS_MAX: usize = 8;
/// The number of hash functions that are tried for a set, and of evictions for one member.
const ATTEMPTS_MAX: u32 = 16;

/// How the interpreter treats an instruction.
pub(super) enum Execution {
    Plain,
    /// Only chains that became lookups read its value.
    Skipped,
    /// It ends a chain that compares this register with each member of the set.
    Lookup(Register, IntSet),
}

/// Returns how to execute each instruction of `formula`.
pub(super) fn executions(formula: &TypedFormula) -> Vec<Execution> {
    let instructions = formula.instructions();
    let mut is_read = vec![false; instructions.len()];
    formula.results().iter().for_each(|result| is_read[*result as usize] = true);
    let (mut all, mut tried) = (Vec::with_capacity(instructions.len()), 0);
    for (index, chain) in chains(formula).into_iter().enumerate().rev() {
        let execution = match chain {
            Some(_) if !is_read[index] => Execution::Skipped,
            Some((key, MEMBERS_MIN..)) if tried < SETS_MAX => {
                tried += 1;
                let set = IntSet::new(&members(formula, index as Register));
                set.map_or(Execution::Plain, |set| Execution::Lookup(key, set))
            }
            _ => Execution::Plain,
        };
        let (operands, count) = execution.operands(instructions[index].operation);
        operands[..count].iter().for_each(|operand| is_read[*operand as usize] = true);
        all.push(execution);
    }
    all.reverse();
    all
}

impl Execution {
    /// Like [`Operation::operands`], for the registers that are really read.
    pub(super) fn operands(&self, operation: Operation) -> ([Register; 3], usize) {
        match self {
            Self::Plain => operation.operands(),
            Self::Skipped => ([0; 3], 0),
            Self::Lookup(key, _) => ([*key, 0, 0], 1),
        }
    }
}

/// For each instruction that ends a chain `key == a || key == b || ..`, returns the key and the number of constants.
fn chains(formula: &TypedFormula) -> Vec<Option<(Register, usize)>> {
    let mut chains: Vec<Option<(Register, usize)>> = Vec::new();
    for (register, instruction) in (0..).zip(formula.instructions()) {
        chains.push(match instruction.operation {
            Operation::Binary(BinaryOperation::Or, rest, last) => {
                match (chains[rest as usize], chains[last as usize]) {
                    (Some((key, count)), Some((other, 1))) if key == other => Some((key, count + 1)),
                    _ => None,
                }
            }
            _ => equality(formula, register).map(|(key, _)| (key, 1)),
        });
    }
    chains
}

/// Returns the operands of an instruction that tests whether an int equals a constant.
fn equality(formula: &TypedFormula, register: Register) -> Option<(Register, u64)> {
    let operation = |register: Register| formula.instructions()[register as usize].operation;
    let Operation::Binary(BinaryOperation::CompareInt(Comparison::Equal), a, b) = operation(register) else {
        return None;
    };
    match (operation(a), operation(b)) {
        (_, Operation::Constant(bits)) => Some((a, bits)),
        (Operation::Constant(bits), _) => Some((b, bits)),
        _ => None,
    }
}

/// Returns the constants of the chain that ends with `end`.
fn members(formula: &TypedFormula, mut end: Register) -> Vec<u64> {
    let mut comparisons = Vec::new();
    while let Operation::Binary(BinaryOperation::Or, rest, last) = formula.instructions()[end as usize].operation {
        comparisons.push(last);
        end = rest;
    }
    comparisons.into_iter().chain([end]).filter_map(|register| Some(equality(formula, register)?.1)).collect()
}

/// A cuckoo hash table: a member is in one of two slots, so a lookup has no branch to mispredict.
#[derive(Debug)]
pub(super) struct IntSet {
    /// The length is a power of two. A free slot holds the first member, so that it matches no other key.
    slots: Vec<u64>,
    multiplier: u64,
    pub(super) members: usize,
}

impl IntSet {
    /// Returns `None` if the members collide under every hash function that is tried.
    fn new(members: &[u64]) -> Option<Self> {
        let first = *members.first()?;
        (1..=ATTEMPTS_MAX).find_map(|attempt| {
            let mut slots = vec![None; (4 * members.len()).next_power_of_two()];
            let multiplier = 0x9e37_79b9_7f4a_7c15_u64.wrapping_pow(attempt);
            members.iter().try_for_each(|member| insert(&mut slots, *member, multiplier))?;
            let slots = slots.iter().map(|slot| slot.unwrap_or(first)).collect();
            Some(Self { slots, multiplier, members: members.len() })
        })
    }

    /// Writes whether each key is a member.
    pub(super) fn contains(&self, keys: Lanes<'_>, out: &mut [u64]) {
        let (slots, multiplier) = (&self.slots[..], self.multiplier);
        let is_member = |key| {
            let [one, other] = slots_of(key, multiplier, slots.len());
            u64::from((slots[one] == key) | (slots[other] == key))
        };
        match keys {
            Lanes::Each(keys) => out.iter_mut().zip(keys).for_each(|(out, key)| *out = is_member(*key)),
            Lanes::All(key) => out.fill(is_member(key)),
        }
    }
}

#[inline(always)]
fn slots_of(key: u64, multiplier: u64, len: usize) -> [usize; 2] {
    let product = u128::from(key) * u128::from(multiplier);
    let hash = (product as u64) ^ (product >> 64) as u64;
    [hash >> 48, hash >> 24].map(|bits| bits as usize & (len - 1))
}

fn insert(slots: &mut [Option<u64>], mut key: u64, multiplier: u64) -> Option<()> {
    let mut slot = usize::MAX;
    for _ in 0..ATTEMPTS_MAX {
        let [one, other] = slots_of(key, multiplier, slots.len());
        if slots[one] == Some(key) || slots[other] == Some(key) {
            return Some(());
        }
        // An evicted member moves to its other slot.
        slot = if slot == one { other } else { one };
        let Some(evicted) = slots[slot].replace(key) else { return Some(()) };
        key = evicted;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_holds_exactly_its_members() {
        for step in [0, 1, 200, 86_400_000_000, 1 << 32, 1 << 52, u64::MAX] {
            for len in [12, 200, 1024] {
                let members = Vec::from_iter((1..=len).map(|index| step.wrapping_mul(index)));
                let keys = Vec::from_iter(members.iter().flat_map(|member| [*member, member ^ 1, !member, 0]));
                let mut found = vec![2; keys.len()];
                IntSet::new(&members).unwrap().contains(Lanes::Each(&keys), &mut found);
                assert_eq!(found, Vec::from_iter(keys.iter().map(|key| u64::from(members.contains(key)))));
            }
        }
    }
}
