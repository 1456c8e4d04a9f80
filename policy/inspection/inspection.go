// Package inspection decides which keys a node gets for TLS inspection, and
// defines how they are passed on: from the controller to the agent, and from the
// agent to its proxy. It reads objects only through [Objects].
package inspection

import (
	"context"
	"log/slog"
	"time"

	"causeway/internal/helmvalues"
	"causeway/policy"
)

// RootName names the Secret of the root CA, and BundleName the ConfigMaps with
// its certificate.
const RootName, BundleName = "causeway-inspection-root", "causeway-inspection-ca"

// ErrDisabled means that no controller hands out keys.
var ErrDisabled = helmvalues.Errorf("TLS inspection is not enabled: %v, or set the chart's tlsInspection.enabled",
	helmvalues.Run("tls-inspection", ""))

// Source supplies one node's keys.
type Source interface {
	// Keys returns what the node may have now. After an error the node keeps what
	// it has.
	Keys(context.Context, Request) (Response, error)
}

// Request asks for a node's keys. It names no Secret: the source decides.
type Request struct {
	// PublicKey, in PKIX form, is for a new CA certificate if one is due.
	PublicKey []byte `json:"publicKey,omitempty"`
	// Current is the node's CA certificate, in DER form.
	Current []byte `json:"current,omitempty"`
	// Held is [Response.Held] of the node's last response. It grants nothing, and
	// only decides which references a limit rejects.
	Held []byte `json:"held,omitempty"`
}

// Response holds everything that a node may have.
type Response struct {
	Secrets []Secret `json:"secrets,omitempty"`
	// Certificate is the request's Current, or a new one for its PublicKey. It is
	// empty if no rule needs it. CAProblem says why it is missing or lacks names.
	Certificate []byte `json:"certificate,omitempty"`
	CAProblem   string `json:"caProblem,omitempty"`
	// Chain holds the intermediates above Certificate, in DER form. CAWarning says
	// why the cluster's inspection CA is unusable, or is not being renewed.
	Chain     [][]byte `json:"chain,omitempty"`
	CAWarning string   `json:"caWarning,omitempty"`
}

// Secret is the part of a Secret that one reference needs.
type Secret struct {
	Use policy.SecretUse `json:"use"`
	// Chain, Key and CA are in PEM form. Value is a header's.
	Chain string `json:"chain,omitempty"`
	Key   string `json:"key,omitempty"`
	CA    string `json:"ca,omitempty"`
	Value []byte `json:"value,omitempty"`
	// NotAfter is when the certificates expire, if there are any.
	NotAfter time.Time `json:"notAfter,omitzero"`

	// Problem says why the Secret cannot be used. It then has no content.
	Problem  string `json:"problem,omitempty"`
	NotFound bool   `json:"notFound,omitempty"`
}

// Expired reports whether the certificates have expired.
func (s Secret) Expired(now time.Time) bool { return !s.NotAfter.IsZero() && now.After(s.NotAfter) }

// String omits the content, so that it cannot be logged by accident.
func (s Secret) String() string { return s.Use.String() }

// LogValue does the same for structured logs.
func (s Secret) LogValue() slog.Value { return slog.StringValue(s.String()) }

// Issuer is a node's CA: a certificate in DER form and a PKCS #8 key.
type Issuer struct {
	Certificate []byte `json:"certificate"`
	Key         []byte `json:"key"`
	// Chain holds the intermediates above Certificate.
	Chain [][]byte `json:"chain,omitempty"`
}

func (Issuer) String() string { return "inspection CA" }

// LogValue omits the key.
func (i Issuer) LogValue() slog.Value { return slog.StringValue(i.String()) }

// Keys replaces all keys of a proxy.
type Keys struct {
	Secrets []Secret `json:"secrets,omitempty"`
	Issuer  *Issuer  `json:"issuer,omitempty"`
	// Keep and KeepIssuer name what the proxy retains if it has it, because a
	// restarted agent has not reached the source yet.
	Keep       []policy.SecretUse `json:"keep,omitempty"`
	KeepIssuer bool               `json:"keepIssuer,omitempty"`
}

// Empty reports whether k carries no keys.
func (k *Keys) Empty() bool { return len(k.Secrets) == 0 && k.Issuer == nil }

// Status is what a node lacks. Its maps have the keys of policy.Ref.
type Status struct {
	// Problems says why a policy's key cannot be used, and Waiting names one that
	// has not arrived.
	Problems map[string]string `json:"problems,omitempty"`
	Waiting  map[string]string `json:"waiting,omitempty"`
	// Failure is why the keys that the node has cannot be renewed.
	Failure string `json:"failure,omitempty"`
}
