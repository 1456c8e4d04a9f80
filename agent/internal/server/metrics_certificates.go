package server

import (
	"causeway/agent/internal/gateway/expiry"
	"causeway/observe/api"
)

var metricCertExpiring = describe("certificate_expiring",
	"1 if a certificate or CA of a gateway or route is about to expire, or has expired. "+
		"On Kubernetes, one node per cluster exports it.", "certificate")

// gatewayCertificates leaves them to one node, because all have the same.
func (e emitter) gatewayCertificates(s snapshot) {
	if x := s.status.Exporter; x != nil && !x.Self {
		return
	}

	for _, c := range s.GatewayCertificates {
		state := c.StateAt(s.now)
		if state == api.CertificateUnknown {
			continue
		}
		e.gauge(metricCerts, float64(c.NotAfter.Unix()), expiry.Name(c))
		e.flag(metricCertExpiring, state == api.CertificateExpiring || state == api.CertificateExpired, expiry.Name(c))
	}
}
