package install

import _ "embed"

// Rules holds the Prometheus alerting rules documented in docs/use/monitoring.md#alerts.
//
//go:embed alerts.yaml
var Rules string
