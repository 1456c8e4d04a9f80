{{/*
Version 0.6.0 gives peers' pods their node's IP only if this setting says so. Only "clustermesh
rollback" sets RollbackMasqueradesPeers, because "helm rollback" returns to that version's chart.
*/}}
{{- define "causeway.rollbackSettings" }}
{{- if and .root.RollbackMasqueradesPeers (eq .section "peering") }}
  masqueradePods: true
{{- end }}
{{- end }}
