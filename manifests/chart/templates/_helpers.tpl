{{- /*
`helm upgrade --reuse-values` renders the templates with the values of the older chart. So a value that version 0.1.0
lacks may be missing, and each template must then use its default.
*/}}

{{- define "mesh-tracer.platform" }}
{{- $platform := .Values.platform | default "generic" }}
{{- if has $platform (list "gke-autopilot" "aks-automatic") }}
{{- fail (printf "%s refuses the daemon's hostPath volumes and capabilities; if the cluster exempts the daemon, set platform=%s" $platform (substr 0 3 $platform)) }}
{{- end }}
{{- $platform }}
{{- end }}

{{- define "mesh-tracer.priorityClass" }}
{{- dig "priorityClassName" "system-node-critical" .Values.AsMap }}
{{- end }}

{{- /* The namespaces that get a Role, as a JSON list. Without a cluster, `lookup` finds nothing. */}}
{{- define "mesh-tracer.istioNamespaces" }}
{{- $names := list }}
{{- if dig "roles" true .Values.istio }}
  {{- $names = .Values.istio.extraNamespaces | default list }}
  {{- if .Values.istio.namespace }}
    {{- $names = append $names .Values.istio.namespace }}
  {{- else if lookup "v1" "Namespace" "" "kube-system" }}
    {{- range list "istio-system" "aks-istio-system" }}
      {{- if lookup "v1" "Namespace" "" . }}
        {{- $names = append $names . }}
      {{- end }}
    {{- end }}
  {{- else }}
    {{- $names = append $names (eq (include "mesh-tracer.platform" .) "aks" | ternary "aks-istio-system" "istio-system") }}
  {{- end }}
{{- end }}
{{- $names | uniq | toJson }}
{{- end }}

{{- /* Merges a list of maps, and prints the result as JSON. A later map overrides an earlier one, and may be missing. */}}
{{- define "mesh-tracer.merge" }}
{{- $merged := dict }}
{{- range . }}
{{- $merged = mergeOverwrite $merged (deepCopy (. | default dict)) }}
{{- end }}
{{- toJson $merged }}
{{- end }}
