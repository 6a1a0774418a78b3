//! Metrics of synchronous evaluation.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_master_eval::{EvalEngine, EvalStats};
use quipu_master_store::collect::{counter, counters};
use std::fmt;
use std::sync::Weak;

/// Reads the engine's counters at each scrape.
pub struct EvalCollector {
    /// A weak reference, because the engine is dropped with its server.
    pub engine: Weak<EvalEngine>,
}

impl fmt::Debug for EvalCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EvalCollector").finish_non_exhaustive()
    }
}

impl Collector for EvalCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let Some(engine) = self.engine.upgrade() else { return Ok(()) };
        let EvalStats {
            evaluations,
            failed,
            inline,
            pooled,
            refused,
            formula_hits,
            formula_misses,
            value_hits,
            value_misses,
        } = engine.stats();
        let outcomes = [("value", evaluations.saturating_sub(failed)), ("failed", failed)];
        let outcomes = outcomes.map(|(outcome, count)| ([("outcome", outcome)], count));
        counters(encoder, "quipu_eval_formulas", "Formulas evaluated synchronously, by outcome", outcomes)?;
        let sites = [("inline", inline), ("pool", pooled)].map(|(site, count)| ([("place", site)], count));
        counters(encoder, "quipu_eval_requests", "Synchronous evaluation requests, by where they ran", sites)?;
        counter(
            encoder,
            "quipu_eval_refused",
            "Synchronous evaluation requests that found the queue full or timed out in it",
            refused,
        )?;
        let lookups = [
            ("formula", "hit", formula_hits),
            ("formula", "miss", formula_misses),
            ("value", "hit", value_hits),
            ("value", "miss", value_misses),
        ];
        let lookups = lookups.map(|(cache, result, count)| ([("cache", cache), ("result", result)], count));
        counters(encoder, "quipu_eval_cache_lookups", "Lookups in the formula and value caches", lookups)
    }
}
