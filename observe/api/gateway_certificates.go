package api

import "time"

// CertificateState is a certificate's validity at one time.
type CertificateState int

// The states of a certificate.
const (
	// CertificateUnknown means that the agent does not have it.
	CertificateUnknown CertificateState = iota
	CertificateValid
	// CertificateExpiring means that it is valid, but should have been renewed.
	CertificateExpiring
	CertificateExpired
	CertificateNotYetValid
)

// A certificate is about to expire once less than expiryNotice, and less than the last of
// lifetimeParts, remain. ACME clients and cert-manager renew when a third remains, so one
// that is renewed in time never is, however short its life.
const (
	expiryNotice  = 14 * 24 * time.Hour
	lifetimeParts = 5
)

// ExpiringFrom returns the time from which the certificate is about to expire.
func (c GatewayCertificate) ExpiringFrom() time.Time {
	return c.NotAfter.Add(-min(expiryNotice, c.NotAfter.Sub(c.NotBefore)/lifetimeParts))
}

// StateAt is the one rule by which the status, the history, the metrics, troubleshoot and the
// UI judge a gateway's certificate.
func (c GatewayCertificate) StateAt(now time.Time) CertificateState {
	switch {
	case c.NotAfter.IsZero():
		return CertificateUnknown
	case now.After(c.NotAfter):
		return CertificateExpired
	case now.Before(c.NotBefore):
		return CertificateNotYetValid
	case now.After(c.ExpiringFrom()):
		return CertificateExpiring
	}
	return CertificateValid
}

// CertificateRole says what a [UsedCertificate] is for.
type CertificateRole string

// The roles. A bundle of CAs has the dates of the one that expires last, because a bundle
// keeps its old CAs through a rotation.
const (
	// RoleKeyPair is a Secret's certificate, which is presented to clients or to backends.
	RoleKeyPair CertificateRole = "key-pair"
	// RoleIssuer is the intermediate CA in that Secret that has signed it.
	RoleIssuer CertificateRole = "issuer"
	// RoleClientCAs verify the clients of a gateway, a route or an Ingress.
	RoleClientCAs CertificateRole = "client-cas"
	// RoleBackendCAs verify a Service's backends, or a server that a route's filter calls.
	RoleBackendCAs CertificateRole = "backend-cas"
	// RoleCAs is a bundle in an object that is being applied, whatever will use it.
	RoleCAs CertificateRole = "cas"
)

// UsedCertificate is a certificate or a bundle of CAs on which gateways or routes depend.
// Its ObjectRef is a Secret or, for CAs, the object that they apply to.
type UsedCertificate struct {
	GatewayCertificate
	Role CertificateRole `json:"role"`
	// Users lists the gateways, ListenerSets, routes and Ingresses that depend on it.
	Users []ObjectRef `json:"users,omitempty"`
}

// Title identifies it in messages, as in "the certificate in Secret/shop/tls".
func (c UsedCertificate) Title() string {
	switch c.Role {
	case RoleIssuer:
		return "the intermediate CA in " + c.String()
	case RoleClientCAs:
		return "the CA for the clients of " + c.String()
	case RoleBackendCAs:
		return "the CA for the backends of " + c.String()
	case RoleCAs:
		return "the CA in " + c.String()
	}
	return "the certificate in " + c.String()
}

// Problem says what is wrong with it at a time, or returns "".
func (c UsedCertificate) Problem(now time.Time) string {
	fault := c.Fault(now)
	if fault == "" {
		return ""
	}
	return c.Title() + " " + fault
}

// Fault returns a phrase such as "expired at 2027-01-02T03:04:05Z", or "".
func (c GatewayCertificate) Fault(now time.Time) string {
	switch c.StateAt(now) {
	case CertificateExpiring:
		return "expires at " + c.NotAfter.UTC().Format(time.RFC3339)
	case CertificateExpired:
		return "expired at " + c.NotAfter.UTC().Format(time.RFC3339)
	case CertificateNotYetValid:
		return "is not valid before " + c.NotBefore.UTC().Format(time.RFC3339)
	}
	return ""
}
