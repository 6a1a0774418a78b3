//! Enforces the limits on pending jobs and on undeclared namespaces.

use super::admission::Admission;
use quipu_api::service::{Code, ServiceError};
use quipu_master_store::index::{Index, Opener};
use quipu_spec::access::Namespace;
use std::collections::BTreeMap;

impl Admission {
    /// Reserves capacity for the jobs being submitted; `more` has their number per namespace. They count as pending
    /// until [`Index::arrived`], so that concurrent requests cannot reserve the same capacity. If too many jobs are
    /// pending, fails with the kind `Busy` and a retry delay.
    pub fn reserve_capacity(
        &self,
        jobs: &mut Index,
        opener: Opener,
        more: &BTreeMap<Namespace, usize>,
    ) -> Result<(), ServiceError> {
        self.check_pending(jobs, more.values().sum())?;
        for (taken, (namespace, count)) in more.iter().enumerate() {
            if let Err(refused) = self.check_namespace(jobs, opener, namespace, *count) {
                more.iter().take(taken).for_each(|(namespace, count)| jobs.arrived(namespace, *count));
                return Err(refused);
            }
            let is_named = self.is_declared(namespace);
            jobs.expect(namespace, *count, (!is_named).then_some(opener));
        }
        Ok(())
    }

    fn check_pending(&self, jobs: &Index, more: usize) -> Result<(), ServiceError> {
        let (pending, bytes) = (jobs.pending_count(), jobs.pending_bytes());
        let message = if pending + jobs.arriving_count() + more > self.limits.jobs_pending_max {
            format!(
                "{pending} jobs are pending, and the limit is {} (limits.jobs_pending_max)",
                self.limits.jobs_pending_max
            )
        } else if bytes > self.limits.pending_bytes_max {
            format!(
                "the specs of pending jobs take {bytes} bytes, and the limit is {} (limits.pending_bytes_max)",
                self.limits.pending_bytes_max
            )
        } else {
            return Ok(());
        };
        Err(ServiceError::new(Code::TooManyJobs, message).retry_after(1))
    }

    /// Returns whether an operator has declared a namespace, in the configuration or with a token scoped to it.
    pub(crate) fn is_declared(&self, namespace: &Namespace) -> bool {
        namespace.is_default() || self.namespaces.contains_key(namespace) || self.tokens.names(namespace)
    }

    fn check_namespace(
        &self,
        jobs: &Index,
        opener: Opener,
        namespace: &Namespace,
        more: usize,
    ) -> Result<(), ServiceError> {
        let (usage, arriving) = (jobs.usage(namespace), jobs.arriving_at(namespace));
        if !jobs.is_open(namespace) && !self.is_declared(namespace) {
            let (own, all) = jobs.opened(opener);
            let token_limit = (own, self.limits.namespaces_per_token_max, "limits.namespaces_per_token_max");
            let cluster_limit = (all, self.limits.namespaces_max, "limits.namespaces_max");
            if let Some((count, _, limit)) =
                [token_limit, cluster_limit].into_iter().find(|(count, max, _)| count >= max)
            {
                let message = format!(
                    "{count} undeclared namespaces already have jobs ({limit}), and {namespace} is new; an operator \
                     can declare it in the configuration, or by creating a token scoped to it"
                );
                return Err(ServiceError::new(Code::TooManyNamespaces, message).retry_after(1));
            }
        }
        let Some(quota) = self.namespaces.get(namespace) else { return Ok(()) };
        if let Some(max) = quota.jobs_pending_max
            && usage.pending + arriving + more > max
        {
            let message = format!(
                "{} jobs of namespace {namespace} are pending, and the limit is {max} \
                 (namespaces.{namespace}.jobs_pending_max)",
                usage.pending
            );
            return Err(ServiceError::new(Code::NamespaceJobs, message).retry_after(1));
        }
        if let Some(max) = quota.pending_bytes_max
            && usage.pending_bytes > max
        {
            let message = format!(
                "the specs of pending jobs of namespace {namespace} take {} bytes, and the limit is {max} \
                 (namespaces.{namespace}.pending_bytes_max)",
                usage.pending_bytes
            );
            return Err(ServiceError::new(Code::NamespaceBytes, message).retry_after(1));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_node::config::{LimitsConfig, NamespaceQuota};
    use quipu_node::files::SharedDirs;
    use quipu_spec::ids::TokenId;

    #[test]
    fn jobs_being_submitted_count_against_the_limit_on_pending_jobs() {
        let name: Namespace = "a".parse().expect("a name");
        let quota = NamespaceQuota { jobs_pending_max: Some(3), ..NamespaceQuota::default() };
        let limits = LimitsConfig { jobs_pending_max: 4, ..LimitsConfig::default() };
        let admission = Admission::new(&limits, &[(name.clone(), quota)].into(), SharedDirs::Below(Vec::new()));
        let mut index = Index::new(1_000);
        let opener = Opener::Token(TokenId(1));
        let ask = |index: &mut Index, name: &Namespace, count| {
            let more = [(name.clone(), count)].into();
            admission.reserve_capacity(index, opener, &more).map_err(|refused| refused.code.to_string())
        };
        assert_eq!(ask(&mut index, &name, 2), Ok(()));
        assert_eq!(ask(&mut index, &name, 2), Err("namespace_jobs".into()), "arriving jobs count as pending");
        assert_eq!(ask(&mut index, &Namespace::default(), 3), Err("too_many_jobs".into()));
        index.arrived(&name, 2);
        assert_eq!((ask(&mut index, &name, 3), index.opened(opener)), (Ok(()), (0, 0)));
    }
}
