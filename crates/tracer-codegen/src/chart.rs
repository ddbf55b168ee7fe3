//! Generates the templates of the Helm chart from the manifests that kustomize installs.
//!
//! A template is a manifest in which some texts are replaced by expressions such as `{{ .Values.namespace }}`. The
//! generator fails if the manifest lacks one of these texts. The expressions use the functions of `_helpers.tpl`, which
//! is not generated. The system tests in `kube/chart.rs` compare the objects of Helm, kustomize and `mesh-tracer
//! install`.

use anyhow::{Context, Result, bail};

const FOLDER: &str = "manifests/chart/templates";

/// A manifest, and the texts in it that depend on the chart's values.
struct Template {
    manifest: &'static str,
    /// The `if` or `range` that decides how often Helm creates the objects of this file.
    action: Option<&'static str>,
    /// Pairs of a text of the manifest and its replacement.
    replacements: &'static [(&'static str, &'static str)],
}

const TEMPLATES: [Template; 10] = [
    Template {
        manifest: "manifests/base/namespace.yaml",
        // Create mesh-tracer's namespace only if the Helm release is in a different one. The namespace of the release
        // exists already, so Helm would fail to create it.
        action: Some("if ne .Release.Namespace .Values.namespace"),
        replacements: &[
            (
                "\n  name: mesh-tracer",
                r#"
  name: {{ .Values.namespace | quote }}
  {{- if eq (include "mesh-tracer.platform" .) "openshift" }}
  annotations:
    openshift.io/node-selector: ""
  {{- end }}"#,
            ),
            (
                "\n  labels:",
                "\n  labels: {{ include \"mesh-tracer.merge\" (list .Values.labels .Values.namespaceLabels (fromYaml `",
            ),
            (
                "    istio-injection: disabled",
                r#"    istio-injection: disabled
    `) (ternary (dict "istio.io/dataplane-mode" "none") nil (default false .Values.ambient))) }}"#,
            ),
            // A backtick would end the string that contains this comment.
            ("`privileged`", "privileged"),
        ],
    },
    Template {
        manifest: "manifests/base/rbac.yaml",
        action: None,
        replacements: &[
            NAMESPACE,
            LABELS,
            (
                "
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding",
                r#"
{{- if .Values.events }}
- {apiGroups: ["events.k8s.io"], resources: [events], verbs: [create, patch]}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding"#,
            ),
        ],
    },
    Template {
        manifest: "manifests/components/istio-system/role.yaml",
        action: Some(r#"range include "mesh-tracer.istioNamespaces" . | fromJsonArray"#),
        replacements: &[
            NAMESPACE,
            LABELS,
            ("namespace: istio-system", "namespace: {{ quote . }}"),
            (
                "resources: [configmaps], verbs: [list, watch]}",
                r#"resources: [configmaps], verbs: [list, watch]}
{{- if ne (join "," $.Values.istio.revisions) "default" }}
- {apiGroups: [""], resources: [configmaps], resourceNames: [{{ range $.Values.istio.revisions }}istio{{ if ne . "default" }}-{{ . }}{{ end }}, {{ end }}], verbs: [list, watch]}
- {apiGroups: ["apps"], resources: [deployments], resourceNames: [{{ range $.Values.istio.revisions }}istiod{{ if ne . "default" }}-{{ . }}{{ end }}, {{ end }}], verbs: [list, watch]}
{{- end }}"#,
            ),
        ],
    },
    Template { manifest: "manifests/base/client-role.yaml", action: None, replacements: &[NAMESPACE, LABELS] },
    Template {
        manifest: "manifests/components/gke/quota.yaml",
        action: Some(
            r#"if and (include "mesh-tracer.priorityClass" .) (or .Values.priorityClassQuota (eq (include "mesh-tracer.platform" .) "gke"))"#,
        ),
        replacements: &[
            NAMESPACE,
            LABELS,
            ("system-node-critical", r#"{{ include "mesh-tracer.priorityClass" . | quote }}"#),
        ],
    },
    Template {
        manifest: "manifests/components/openshift/scc.yaml",
        action: Some(r#"if eq (include "mesh-tracer.platform" .) "openshift""#),
        replacements: &[NAMESPACE, LABELS],
    },
    Template {
        manifest: "manifests/base/daemonset.yaml",
        action: None,
        replacements: &[
            NAMESPACE,
            (
                "\n  labels:\n    app.kubernetes.io/name: mesh-tracer",
                r#"
  labels: {{ include "mesh-tracer.merge" (list .Values.labels (dict "app.kubernetes.io/name" "mesh-tracer")) }}"#,
            ),
            (
                "\n      labels:",
                "\n      labels: {{ include \"mesh-tracer.merge\" (list .Values.labels .Values.podLabels (fromYaml `",
            ),
            (
                "\n      annotations:",
                "\n        `)) }}\n      annotations: {{ include \"mesh-tracer.merge\" (list .Values.podAnnotations (fromYaml `",
            ),
            ("\n    spec:", "\n        `)) }}\n    spec:"),
            (
                "      priorityClassName: system-node-critical",
                r#"      {{- with include "mesh-tracer.priorityClass" . }}
      priorityClassName: {{ quote . }}
      {{- end }}"#,
            ),
            (
                "\n      affinity:",
                "
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}",
            ),
            ("\n      tolerations:", "\n        {{- end }}\n      tolerations:"),
            ("\n      securityContext:", "\n      securityContext: {{ include \"mesh-tracer.merge\" (list (fromYaml `"),
            ("\n      containers:", "\n        `) .Values.podSecurityContext) }}\n      containers:"),
            (
                "\n        securityContext:",
                "\n        securityContext: {{ include \"mesh-tracer.merge\" (list (fromYaml `",
            ),
            (
                "\n        volumeMounts:",
                r#"
          `) (ternary (fromYaml "seLinuxOptions: {type: spc_t}") nil (eq (include "mesh-tracer.platform" .) "openshift")) .Values.securityContext) }}
        volumeMounts:"#,
            ),
            (
                "\n      volumes:",
                "
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:",
            ),
            (
                "          type: DirectoryOrCreate",
                "          type: DirectoryOrCreate
      {{- with .Values.extraVolumes }}
      {{- toYaml . | nindent 6 }}
      {{- end }}",
            ),
            (
                "      serviceAccountName:",
                "      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
      {{- toYaml . | nindent 6 }}
      {{- end }}
      serviceAccountName:",
            ),
            ("\n        kubernetes.io/os: linux", "\n        {{- toYaml .Values.nodeSelector | nindent 8 }}"),
            ("\n      - operator: Exists", "\n      {{- toYaml .Values.tolerations | nindent 6 }}"),
            (
                "image: mesh-tracer",
                r#"image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}""#,
            ),
            (
                "        - --conntrack-stats=/host/net-stat/nf_conntrack",
                "        {{- if dig \"conntrack\" true .Values.AsMap }}
        - --conntrack-stats=/host/net-stat/nf_conntrack
        {{- end }}",
            ),
            (
                "        - name: net-stat
          mountPath: /host/net-stat
          readOnly: true",
                "        {{- if dig \"conntrack\" true .Values.AsMap }}
        - name: net-stat
          mountPath: /host/net-stat
          readOnly: true
        {{- end }}",
            ),
            (
                "      - name: net-stat
        hostPath:
          path: /proc/1/net/stat
          type: Directory",
                "      {{- if dig \"conntrack\" true .Values.AsMap }}
      - name: net-stat
        hostPath:
          path: /proc/1/net/stat
          type: Directory
      {{- end }}",
            ),
            (
                "        - --cgroup=/host/cgroup",
                r#"        - --cgroup=/host/cgroup
        {{- if .Values.events }}
        - --events
        {{- end }}
        {{- if not (dig "dns" true .Values.AsMap) }}
        - --dns=off
        {{- end }}
        {{- $budget := dig "podBudget" 2000 .Values.AsMap }}
        {{- if has (toString $budget) (list "off" "false") }}
        - --pod-budget=off
        {{- else if ne (int $budget) 2000 }}
        - --pod-budget={{ int $budget }}
        {{- end }}
        {{- $others := without (.Values.istio.extraNamespaces | default list) .Values.istio.namespace }}
        {{- if and (not $others) (ne (.Values.istio.namespace | default "istio-system") "istio-system") }}
        - --istio-namespace={{ .Values.istio.namespace }}
        {{- end }}
        {{- if ne (join "," .Values.istio.revisions) "default" }}
        - --revisions={{ join "," .Values.istio.revisions }}
        {{- end }}
        {{- with .Values.extraArgs }}
        {{- toYaml . | nindent 8 }}
        {{- end }}"#,
            ),
            (
                "              fieldPath: status.podIP",
                "              fieldPath: status.podIP
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}",
            ),
            (
                "
          requests:
            cpu: 50m
            memory: 128Mi
          limits:
            memory: 512Mi",
                "\n          {{- toYaml .Values.resources | nindent 10 }}",
            ),
        ],
    },
    Template {
        manifest: "manifests/base/networkpolicy.yaml",
        action: None,
        replacements: &[
            NAMESPACE,
            LABELS,
            ("metadata.name: monitoring", "metadata.name: {{ .Values.prometheus.namespace | quote }}"),
        ],
    },
    Template {
        manifest: "manifests/components/prometheus-operator/podmonitor.yaml",
        action: Some("if .Values.prometheus.operator"),
        replacements: &[(
            "  namespace: mesh-tracer\nspec:",
            r#"  namespace: {{ .Values.prometheus.podMonitorNamespace | default .Values.namespace | quote }}
  {{- if or .Values.labels .Values.prometheus.podMonitorLabels }}
  labels: {{ include "mesh-tracer.merge" (list .Values.labels .Values.prometheus.podMonitorLabels) }}
  {{- end }}
spec:
  {{- if .Values.prometheus.podMonitorNamespace }}
  namespaceSelector:
    matchNames: [{{ .Values.namespace | quote }}]
  {{- end }}"#,
        )],
    },
    Template {
        manifest: "manifests/components/prometheus-operator/rules.yaml",
        action: Some("if .Values.prometheus.operator"),
        replacements: &[
            (
                "  namespace: mesh-tracer",
                r#"  namespace: {{ .Values.prometheus.ruleNamespace | default .Values.namespace | quote }}
  {{- if or .Values.labels .Values.prometheus.ruleLabels }}
  labels: {{ include "mesh-tracer.merge" (list .Values.labels .Values.prometheus.ruleLabels) }}
  {{- end }}"#,
            ),
            (
                "mesh-tracer why -A",
                r#"mesh-tracer why -A{{ if ne .Values.namespace "mesh-tracer" }} --tracer-namespace={{ .Values.namespace }}{{ end }}"#,
            ),
        ],
    },
];

const NAMESPACE: (&str, &str) = ("namespace: mesh-tracer", "namespace: {{ $.Values.namespace | quote }}");
/// For objects that have no labels of their own.
const LABELS: (&str, &str) =
    ("\nmetadata:", "\nmetadata:\n  {{- with $.Values.labels }}\n  labels: {{ toJson . }}\n  {{- end }}");

/// Returns the path and the text of each template. `read_manifest` returns the text for a path in the checkout.
pub(crate) fn generate_templates(read_manifest: impl Fn(&str) -> Result<String>) -> Result<Vec<(String, String)>> {
    let generate = |template: &Template| {
        let manifest = template.manifest;
        let text = read_manifest(manifest)?;
        let name = manifest.rsplit('/').next().context("a manifest has no file name")?;
        Ok((format!("{FOLDER}/{name}"), template.render(&text)?))
    };
    TEMPLATES.iter().map(generate).collect()
}

impl Template {
    fn render(&self, manifest: &str) -> Result<String> {
        // The alert rules use `{{ ... }}` for Prometheus's own templates. Escape `{{`, so that Helm leaves them alone.
        let mut text = manifest.replace("{{", "{{ \"{{\" }}");
        for (from, to) in self.replacements {
            if !text.contains(from) {
                bail!("{} lacks this text, which crates/tracer-codegen/src/chart.rs replaces: {from:?}", self.manifest);
            }
            text = text.replace(from, to);
        }
        let header =
            format!("{{{{- /* Generated by `cargo xtask generate` from {}. Do not edit. */}}}}\n", self.manifest);
        Ok(match self.action {
            Some(action) => format!("{header}{{{{- {action} }}}}\n{text}{{{{- end }}}}\n"),
            None => header + &text,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_texts_and_keeps_templates_of_prometheus() {
        let template = Template { manifest: "a.yaml", action: Some("if .Values.a"), replacements: &[NAMESPACE] };
        let text = template.render("namespace: mesh-tracer\nsummary: {{ $labels.reason }}\n").unwrap();
        let lines: Vec<_> = text.lines().skip(1).collect();
        let summary = "summary: {{ \"{{\" }} $labels.reason }}";
        assert_eq!(
            lines,
            ["{{- if .Values.a }}", "namespace: {{ $.Values.namespace | quote }}", summary, "{{- end }}"]
        );
        let error = template.render("namespace: other\n").unwrap_err().to_string();
        assert!(error.contains("a.yaml lacks this text") && error.contains("namespace: mesh-tracer"), "{error}");
    }
}
