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

{{/* A Kubernetes quantity, such as 1.5Gi, in bytes. */}}
{{- define "quipu.bytes" -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- $unit := regexFind "[A-Za-z]*$" . }}
{{- mulf (trimSuffix $unit .) (get $units $unit) | ceil | int64 }}
{{- end }}

{{/*
Explains a change of the claim template, which the API server would refuse after Helm has updated the other objects. An unset
class is left to the API server, because a webhook may have filled it in. Takes `root` and the live `statefulSet`.
*/}}
{{- define "quipu.checkStorage" -}}
{{- $new := .root.Values.masters.storage }}
{{- $message := "masters.storage.%s cannot change from %s to %s while the StatefulSet exists; see \"Full disk\" in docs/KUBERNETES.md" }}
{{- range dig "spec" "volumeClaimTemplates" list .statefulSet }}
  {{- $size := toString .spec.resources.requests.storage }}
  {{- if ne (include "quipu.bytes" $size) (include "quipu.bytes" $new.size) }}
    {{- fail (printf $message "size" $size $new.size) }}
  {{- end }}
  {{- $class := toJson .spec.storageClassName }}
  {{- if and (kindIs "string" $new.className) (ne $class (toJson $new.className)) }}
    {{- fail (printf $message "className" $class (toJson $new.className)) }}
  {{- end }}
{{- end }}
{{- end }}
