package server

import (
	"time"

	"causeway/observe/api"
)

// Metrics of workload identity. They are absent while it is disabled.
var (
	metricSVIDRequests = describe("svid_requests_total",
		"Attempts to issue or renew an SVID. The result is issued or failed.", "result")
	metricJWTRequests = describe("jwt_svid_requests_total",
		"Attempts to have a JWT-SVID signed. The result is issued or failed.", "result")
	metricSVIDs      = describe("svids", "Pods on this node that have an unexpired SVID.")
	metricSVIDExpiry = describe("svid_earliest_expiry_timestamp_seconds",
		"Earliest expiry of this node's SVIDs, as a Unix timestamp.")
	metricWorkloadCA = describe("workload_ca_expiry_timestamp_seconds",
		"Expiry of the CA that signs SVIDs, as a Unix timestamp.")
	metricWorkloadCARenewal = describe("workload_ca_renewal_failing",
		"1 while an upstream CA is not renewing the CA that signs SVIDs, and otherwise 0.")
	metricTrustRoots   = describe("trust_bundle_roots", "Roots in a cluster's trust bundle.", "bundle_cluster")
	metricSVIDRejected = describe("workload_api_rejected_total",
		"Rejected Workload API connections. The reason is unknown-caller or limit.", "reason")
)

func (e emitter) workloadIdentity(w *api.WorkloadIdentity, now time.Time) {
	if w == nil {
		return
	}
	e.counter(metricSVIDRequests, w.Issued, "issued")
	e.counter(metricSVIDRequests, w.Failed, "failed")
	e.counter(metricJWTRequests, w.JWTIssued, "issued")
	e.counter(metricJWTRequests, w.JWTFailed, "failed")
	e.counter(metricSVIDRejected, w.UnknownCallers, "unknown-caller")
	e.counter(metricSVIDRejected, w.OverLimit, "limit")
	var valid float64
	var earliest time.Time
	for _, s := range w.SVIDs {
		if s.Expires.After(now) {
			valid++
		}
		if s.ID != "" && (earliest.IsZero() || s.Expires.Before(earliest)) {
			earliest = s.Expires
		}
	}
	e.gauge(metricSVIDs, valid)
	if !earliest.IsZero() {
		e.gauge(metricSVIDExpiry, float64(earliest.Unix()))
	}
	if !w.CAExpires.IsZero() {
		e.gauge(metricWorkloadCA, float64(w.CAExpires.Unix()))
	}
	var failing float64
	if w.CARenewalError != "" {
		failing = 1
	}
	e.gauge(metricWorkloadCARenewal, failing)
	for _, b := range w.Bundles {
		e.gauge(metricTrustRoots, float64(len(b.Roots)), b.Cluster)
	}
}
