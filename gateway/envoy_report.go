package gateway

import (
	"causeway/internal/envoyconfig"
	"causeway/internal/routing"
)

var envoyReports = newTopic[envoyconfig.Report]("Envoy reports")

// EnvoyReport returns what became of a CiliumEnvoyConfig or
// CiliumClusterwideEnvoyConfig at the last Flush, or false for an unknown ID.
func (t *Translator) EnvoyReport(id routing.ID) (envoyconfig.Report, bool) {
	report, ok := t.cells[key{of: envoyReports, id: id}].first().(envoyconfig.Report)
	return report, ok
}
