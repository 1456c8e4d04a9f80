package install

import _ "embed"

// Rules holds the Prometheus alerting rules documented in docs/use/alerts.md.
//
//go:embed alerts.yaml
var Rules string
