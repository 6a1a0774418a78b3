//! Tests each placement policy as a function of its candidates.

use super::{Candidate, consistent_hash, least_loaded, round_robin, weighted, zone_spread};
use crate::workers::stride;
use quipu_spec::ids::{AttemptId, WorkerId};
use std::collections::{BTreeMap, BTreeSet};

fn candidate(worker: u64) -> Candidate<'static> {
    Candidate {
        worker: WorkerId(worker),
        node: u128::from(worker * 7919),
        zone: "",
        load_permille: 0,
        slots: 2,
        held: 0,
        rate: None,
        last_granted: AttemptId(0),
        pass: 0,
    }
}

#[test]
fn least_loaded_policy_breaks_ties_by_worker_speed() {
    let at = |worker, load_permille, rate| Candidate { load_permille, rate, ..candidate(worker) };
    let choose =
        |candidates: &[Candidate<'static>]| least_loaded::choose(candidates.iter().copied()).map(|worker| worker.0);
    assert_eq!(choose(&[]), None);
    assert_eq!(
        choose(&[at(1, 0, Some(1.0)), at(2, 0, Some(3.0)), at(3, 0, Some(2.0)), at(4, 500, Some(9.0))]),
        Some(2)
    );
    // An unmeasured worker comes first, and ties go to the lower id.
    assert_eq!(choose(&[at(1, 0, Some(9.0)), at(2, 0, None), at(3, 0, None)]), Some(2));
    assert_eq!(choose(&[at(1, 0, Some(2.0)), at(2, 0, Some(2.0))]), Some(1));
}

#[test]
fn round_robin_ignores_load() {
    let at =
        |worker, last, load_permille| Candidate { last_granted: AttemptId(last), load_permille, ..candidate(worker) };
    let choose =
        |candidates: &[Candidate<'static>]| round_robin::choose(candidates.iter().copied()).map(|worker| worker.0);
    assert_eq!(choose(&[at(1, 9, 0), at(2, 7, 900), at(3, 8, 0)]), Some(2));
    assert_eq!(choose(&[at(1, 9, 0), at(2, 7, 900), at(3, 0, 500)]), Some(3));
}

#[test]
fn weighted_policy_places_shards_in_proportion_to_weight() {
    let weights = [1, 3, 6];
    let (mut passes, mut counts) = ([0_u64; 3], [0; 3]);
    for _ in 0..1_000 {
        let all = passes.iter().zip(0..).map(|(&pass, worker)| Candidate { pass, ..candidate(worker) });
        let chosen = weighted::choose(all).unwrap().0 as usize;
        passes[chosen] += stride(weights[chosen]);
        counts[chosen] += 1;
    }
    assert!(counts.iter().zip([100_i32, 300, 600]).all(|(count, share)| (share - count).abs() <= 2), "{counts:?}");
}

#[test]
fn consistent_hash_is_stable_on_node_loss() {
    let home = |affinity, workers: &[u64]| {
        let all = workers.iter().map(|&worker| candidate(worker));
        consistent_hash::choose(all, affinity, 0, 2 * workers.len() as u64).unwrap().0
    };
    let all = [1, 2, 3, 4, 5];
    let homes: BTreeMap<u64, u64> = (0..1_000).map(|affinity| (affinity, home(affinity, &all))).collect();
    // Removing a node moves only its own formulas.
    for (&affinity, &before) in &homes {
        let after = home(affinity, &[1, 2, 4, 5]);
        assert_eq!(before == 3, before != after, "{affinity}");
    }
    // Each node gets about an equal share.
    for worker in all {
        let share = homes.values().filter(|&&home| home == worker).count();
        assert!((150..250).contains(&share), "{worker} has {share} of 1000");
    }
}

#[test]
fn consistent_hash_bounds_the_load_of_each_worker() {
    // As the shards of one formula are placed, idle slots fill first, and no worker exceeds the mean load by more than
    // a quarter.
    let slots = 3;
    let mut held = [0_u64; 4];
    for placed in 0..40 {
        let all = held.iter().zip(1..).map(|(&held, worker)| Candidate { held, slots, ..candidate(worker) });
        let chosen = consistent_hash::choose(all, 42, placed, 12).unwrap().0 as usize - 1;
        let has_idle_worker = held.iter().any(|&held| held < slots);
        assert!(!has_idle_worker || held[chosen] < slots, "{held:?}");
        held[chosen] += 1;
        let mean = (placed + 1).div_ceil(4);
        assert!(held[chosen] <= slots.max(mean * 5 / 4 + 1), "{held:?}");
    }
    assert!(held.iter().all(|&held| held >= slots), "{held:?}");
}

#[test]
fn zone_spread_policy_balances_regions_before_zones() {
    let all = [(1, "eu/a"), (2, "eu/b"), (3, "us/a")].map(|(worker, zone)| Candidate { zone, ..candidate(worker) });
    let choose = |leased: [(&str, u64); 2]| zone_spread::choose(all.iter().copied(), &leased.into());
    assert_eq!(choose([("eu/a", 2), ("us/a", 1)]), Some(WorkerId(3)));
    assert_eq!(choose([("eu/a", 1), ("us/a", 2)]), Some(WorkerId(2)));
}

#[test]
fn zone_spread_policy_balances_zones_before_worker_load() {
    let at = |worker, zone, load_permille| Candidate { zone, load_permille, ..candidate(worker) };
    let all = [at(1, "a", 0), at(2, "a", 0), at(3, "b", 900), at(4, "b", 500)];
    let choose = |leased: &[(&'static str, u64)]| {
        zone_spread::choose(all.iter().copied(), &leased.iter().copied().collect()).map(|worker| worker.0)
    };
    assert_eq!(choose(&[]), Some(1));
    assert_eq!(choose(&[("a", 1)]), Some(4));
    assert_eq!(choose(&[("a", 3), ("b", 3)]), Some(1));
}

#[test]
fn placement_policies_are_deterministic() {
    let all: Vec<Candidate<'static>> = (1..=20)
        .map(|worker| Candidate {
            zone: ["a", "b", "c"][worker as usize % 3],
            load_permille: worker * 37 % 5 * 100,
            held: worker % 3,
            rate: (worker % 4 > 0).then_some(worker as f64),
            last_granted: AttemptId(worker * 31 % 17),
            pass: worker * 29 % 13,
            ..candidate(worker)
        })
        .collect();
    let leased = BTreeMap::from([("a", 3), ("b", 1)]);
    let choose = || {
        [
            least_loaded::choose(all.iter().copied()),
            round_robin::choose(all.iter().copied()),
            weighted::choose(all.iter().copied()),
            consistent_hash::choose(all.iter().copied(), 9, 20, 40),
            zone_spread::choose(all.iter().copied(), &leased),
        ]
    };
    assert_eq!(choose(), choose());
    let workers: BTreeSet<u64> = choose().into_iter().map(|chosen| chosen.unwrap().0).collect();
    assert!(workers.iter().all(|worker| (1..=20).contains(worker)) && workers.len() > 1, "{workers:?}");
}
