{{/* Checks of an upgrade against the running cluster. They pass if the chart is only rendered. */}}

{{/*
Refuses to restart a master that the quorum depends on. With the Parallel policy, the StatefulSet controller replaces pods
from the highest ordinal down. It waits for those that it has replaced, but ignores lower ones and the disruption budget.
Takes `root`, the live `statefulSet`, and the `checksum` of the new pod template.
*/}}
{{- define "quipu.checkQuorum" -}}
{{- $count := dig "spec" "replicas" .root.Values.masters.replicas .statefulSet | int }}
{{- $quorum := add1 (div $count 2) }}
{{- $down := list }}
{{- $downDuringRestart := list }}
{{- range $ordinal := until $count }}
  {{- $name := printf "%s-master-%d" (include "quipu.name" $.root) $ordinal }}
  {{- $pod := include "quipu.live" (dict "root" $.root "api" "v1" "kind" "Pod" "name" $name) | fromJson }}
  {{- $ready := false }}
  {{- range dig "status" "conditions" list $pod }}
    {{- $ready = or $ready (and (eq .type "Ready") (eq .status "True")) }}
  {{- end }}
  {{- if or (not $ready) (dig "metadata" "deletionTimestamp" "" $pod) }}
    {{- $down = append $down $name }}
  {{- else if ne (dig "metadata" "annotations" "checksum/pod" "" $pod) $.checksum }}
    {{- $downDuringRestart = $down }}
  {{- end }}
{{- end }}
{{- $hasQuorum := ge (sub $count (len $down)) $quorum }}
{{- if and $hasQuorum $downDuringRestart (le (sub $count (len $downDuringRestart)) $quorum) }}
  {{- fail (printf "this upgrade could lose the quorum, because it restarts a master while another is not ready: %s. Repair that first, or accept the outage with --set masters.ignoreQuorum=true" (join ", " $downDuringRestart)) }}
{{- end }}
{{- end }}

{{/*
Explains a change of the volume size, which the API server would refuse after Helm has updated the other objects. Sizes in
different units may be equal, and are left to the API server. Takes `root` and the live `statefulSet`.
*/}}
{{- define "quipu.checkStorage" -}}
{{- $new := .root.Values.masters.storage.size }}
{{- range dig "spec" "volumeClaimTemplates" list .statefulSet }}
  {{- $old := toString .spec.resources.requests.storage }}
  {{- if and (ne $old $new) (eq (regexReplaceAll "^[1-9][0-9]*" $old "") (regexReplaceAll "^[1-9][0-9]*" $new "")) }}
    {{- fail (printf "masters.storage.size cannot change from %s to %s while the StatefulSet exists; see \"Full disk\" in docs/KUBERNETES.md" $old $new) }}
  {{- end }}
{{- end }}
{{- end }}
