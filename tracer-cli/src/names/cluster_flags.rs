//! Makes printed commands act on the cluster that the user asked about.

use tracer_kube::watch::ApiTarget;
use tracer_text::shell_word;

/// The flags `--kubeconfig` and `--context` as the user chose them. Without them, a pasted `kubectl patch` would change
/// the cluster of the current context.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterFlags(String);

impl ClusterFlags {
    pub fn new(target: &ApiTarget) -> Self {
        let ApiTarget::Kubeconfig { file, context } = target else { return Self::default() };
        let file = file.as_ref().map(|file| format!(" --kubeconfig={}", shell_word(&file.to_string_lossy())));
        let context = context.as_ref().map(|context| format!(" --context={}", shell_word(context)));
        Self(file.into_iter().chain(context).collect())
    }

    /// Returns the flags, each after a space. Both kubectl and this program take them.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Adds the flags to each command that runs kubectl.
    pub fn apply(&self, commands: &mut [String]) {
        for command in commands.iter_mut().filter(|command| command.starts_with("kubectl ")) {
            command.insert_str("kubectl".len(), &self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_the_chosen_cluster_to_kubectl() {
        let target = ApiTarget::Kubeconfig { file: Some("my file".into()), context: Some("prod".into()) };
        let mut commands = ["kubectl patch x".to_owned(), "echo kubectl x".to_owned()];
        ClusterFlags::new(&target).apply(&mut commands);
        assert_eq!(commands, ["kubectl --kubeconfig='my file' --context=prod patch x", "echo kubectl x"]);
    }
}
