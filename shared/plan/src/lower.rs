//! Lowers a query to a job spec whose tables are not resolved yet, and decides where the row limit is applied. Nothing
//! in this module reads a file.

use quipu_calc::lower::lower_without_row_limit;
use quipu_dataset::encode::SortLimit;
use quipu_spec::error::ServiceError;
use quipu_spec::job::JobSpec;
use quipu_spec::query::Query;

/// Converts a query to a job spec that a cluster can run without a client. The job's tables are left unresolved in
/// [`JobSpec::sources`], and its totals have no values yet.
///
/// # Errors
/// The query has fields that are mutually exclusive, or one of its result expressions does not parse.
pub fn lower(query: &Query) -> Result<JobSpec, ServiceError> {
    let mut spec = lower_without_row_limit(query)?;
    limit_rows(&mut spec, query.limit);
    Ok(spec)
}

/// Sets the row limit that the cluster applies. The job's sort order and sink must already be set.
pub fn limit_rows(spec: &mut JobSpec, limit: Option<u64>) {
    let is_prefix = !spec.reduces() && spec.keeps_all_rows() && spec.sort.is_empty();
    spec.end_row = if is_prefix { limit } else { None };
    // If the output is a prefix of the input and goes to a sink, `end_row` is enough, because the shards write the
    // files themselves. Without a sink, `limit` is needed too, to stop the job early.
    spec.limit = if !is_prefix || spec.sink.is_none() { limit } else { None };
}

/// Removes the sort order from `spec` and returns it with `limit`, so that the client can sort and limit the rows as
/// they arrive. Returns `None` if the client has nothing to sort or limit.
pub fn take_row_window(spec: &mut JobSpec, limit: Option<u64>) -> Option<SortLimit> {
    let is_needed = !spec.reduces() && (limit.is_some() || !spec.sort.is_empty());
    is_needed.then(|| SortLimit { limit: limit.unwrap_or(u64::MAX), sort: std::mem::take(&mut spec.sort) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::error::Code;

    fn lowered(json: &str) -> Result<JobSpec, ServiceError> {
        lower(&serde_json::from_str(json).unwrap())
    }

    #[test]
    fn lowering_a_query_leaves_its_tables_unresolved() {
        let spec = lowered(r#"{"table": "/a.csv", "lookups": {"r": {"table": "/r.csv", "keys": ["k"]}}}"#).unwrap();
        assert!(spec.is_unresolved());
        assert_eq!(spec.uploads().count(), 0);
    }

    #[test]
    fn result_name_may_contain_formula_syntax() {
        let spec = lowered(r#"{"table": "/a.csv", "reduce": [{"name": "a=b, (c", "formula": "sum(x)"}]}"#).unwrap();
        assert_eq!(spec.aggregates[0].name.as_deref(), Some("a=b, (c"));
    }

    #[test]
    fn limit_is_pushed_down_to_the_input_only_without_a_filter() {
        assert_eq!(lowered(r#"{"table": "/a.csv", "limit": 2}"#).unwrap().end_row, Some(2));
        assert_eq!(lowered(r#"{"table": "/a.csv", "limit": 2, "where": "x > 1"}"#).unwrap().end_row, None);
    }

    #[test]
    fn limit_is_not_pushed_down_when_rows_are_deduplicated() {
        assert_eq!(lowered(r#"{"table": "/a.csv", "limit": 2, "unique": []}"#).unwrap().end_row, None);
    }

    #[test]
    fn order_by_without_window_functions_is_a_plain_sort() {
        let sorted = lowered(r#"{"table": "/a.csv", "sort": ["x:desc"]}"#).unwrap();
        assert_eq!(lowered(r#"{"table": "/a.csv", "order_by": ["x:desc"]}"#).unwrap(), sorted);
    }

    #[test]
    fn deeply_nested_window_functions_are_refused() {
        let formula = format!("{}x{}", "cumsum(".repeat(60), ")".repeat(60));
        let error = lowered(&format!(r#"{{"table": "/a.csv", "formula": "{formula}"}}"#)).unwrap_err();
        assert_eq!(error.known_code(), Some(Code::BadReduction));
    }

    #[test]
    fn query_with_two_row_sources_is_refused() {
        let error = lowered(r#"{"table": "/a.csv", "rows": 5}"#).unwrap_err();
        assert_eq!(error.known_code(), Some(Code::BadField));
    }
}
