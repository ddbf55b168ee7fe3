//! Generates the templates of the Helm chart from the manifests that kustomize installs.
//!
//! A template is a manifest in which some texts are replaced by expressions such as `{{ .Values.namespace }}`. The
//! generator fails if the manifest lacks one of these texts. The system tests in `kube/chart.rs` compare what Helm and
//! kustomize render.

use anyhow::{Context, Result, bail};

const FOLDER: &str = "manifests/chart/templates";

/// A manifest, and the texts in it that depend on the chart's values.
struct Template {
    manifest: &'static str,
    /// The condition under which Helm creates the objects of this file, in the language of Helm's templates.
    condition: Option<&'static str>,
    /// Pairs of a text of the manifest and its replacement.
    replacements: &'static [(&'static str, &'static str)],
}

const TEMPLATES: [Template; 6] = [
    Template {
        manifest: "manifests/base/namespace.yaml",
        // Create mesh-tracer's namespace only if the Helm release is in a different one. The namespace of the release
        // exists already, so Helm would fail to create it.
        condition: Some("ne .Release.Namespace .Values.namespace"),
        replacements: &[
            ("name: mesh-tracer", "name: {{ .Values.namespace }}"),
            (
                "    istio-injection: disabled",
                "    istio-injection: disabled
    {{- if .Values.ambient }}
    istio.io/dataplane-mode: none
    {{- end }}",
            ),
        ],
    },
    Template {
        manifest: "manifests/base/rbac.yaml",
        condition: None,
        replacements: &[
            NAMESPACE,
            ("namespace: istio-system", "namespace: {{ .Values.istio.namespace }}"),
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
            (
                "[istio]",
                r#"[{{ range .Values.istio.revisions }}istio{{ if ne . "default" }}-{{ . }}{{ end }}, {{ end }}]"#,
            ),
            (
                "[istiod]",
                r#"[{{ range .Values.istio.revisions }}istiod{{ if ne . "default" }}-{{ . }}{{ end }}, {{ end }}]"#,
            ),
        ],
    },
    Template {
        manifest: "manifests/base/daemonset.yaml",
        condition: None,
        replacements: &[
            NAMESPACE,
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
                "        {{- if .Values.conntrack }}
        - --conntrack-stats=/host/net-stat/nf_conntrack
        {{- end }}",
            ),
            (
                "        - name: net-stat
          mountPath: /host/net-stat
          readOnly: true",
                "        {{- if .Values.conntrack }}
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
                "      {{- if .Values.conntrack }}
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
        {{- if ne .Values.istio.namespace "istio-system" }}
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
        condition: None,
        replacements: &[NAMESPACE, ("metadata.name: monitoring", "metadata.name: {{ .Values.prometheus.namespace }}")],
    },
    Template {
        manifest: "manifests/components/prometheus-operator/podmonitor.yaml",
        condition: Some(".Values.prometheus.operator"),
        replacements: &[NAMESPACE],
    },
    Template {
        manifest: "manifests/components/prometheus-operator/rules.yaml",
        condition: Some(".Values.prometheus.operator"),
        replacements: &[NAMESPACE],
    },
];

const NAMESPACE: (&str, &str) = ("namespace: mesh-tracer", "namespace: {{ .Values.namespace }}");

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
        Ok(match self.condition {
            Some(condition) => format!("{header}{{{{- if {condition} }}}}\n{text}{{{{- end }}}}\n"),
            None => header + &text,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_texts_and_keeps_templates_of_prometheus() {
        let template = Template { manifest: "a.yaml", condition: Some(".Values.a"), replacements: &[NAMESPACE] };
        let text = template.render("namespace: mesh-tracer\nsummary: {{ $labels.reason }}\n").unwrap();
        let lines: Vec<_> = text.lines().skip(1).collect();
        let summary = "summary: {{ \"{{\" }} $labels.reason }}";
        assert_eq!(lines, ["{{- if .Values.a }}", "namespace: {{ .Values.namespace }}", summary, "{{- end }}"]);
        let error = template.render("namespace: other\n").unwrap_err().to_string();
        assert!(error.contains("a.yaml lacks this text") && error.contains("namespace: mesh-tracer"), "{error}");
    }
}
