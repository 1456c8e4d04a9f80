package history

import (
	"time"

	"causeway/observe/api"
)

// certificatesInterval is how often the gateways' certificates are compared with the time.
const certificatesInterval = 10 * time.Second

// observeCertificates examines the gateways' certificates. Only one that is or was in
// trouble is a subject, because a cluster may have thousands.
func (r *Recorder) observeCertificates(all []api.UsedCertificate, now time.Time) {
	exists := map[key]bool{}
	for _, c := range all {
		e := api.Event{Cluster: r.cfg.Self.Cluster, Certificate: c.Title()}
		k := keyOf(e)
		exists[k] = true

		switch c.StateAt(now) {
		case api.CertificateExpiring:
			e.Kind = api.EventCertificateExpiring
			e.Expires = c.NotAfter
		case api.CertificateExpired:
			e.Kind = api.EventCertificateExpired
			e.Expires = c.NotAfter
		case api.CertificateValid:
			e.Kind = api.EventCertificateRenewed
		default:
			continue // One that this node has not read, or that is not valid yet, is no renewal.
		}
		if e.Trouble() || r.tracker.subjects[k] != nil {
			r.tracker.observe(k, e, now)
		}
	}

	for k := range r.tracker.subjects {
		if k.Certificate != "" && !exists[k] {
			r.tracker.forget(k)
		}
	}
}
