package exchange

import "causeway/lb/l7/internal/balance"

// A proxy marks its response to a request that a network policy denies, as RFC 9209
// describes. By that, a proxy on the client's node tells it from an application's 403,
// which is no failure.
const (
	DenialHeader = "proxy-status"
	DenialValue  = "causeway; error=http_request_denied"
)

// IsDenial reports whether a reason for a local response needs that mark.
func IsDenial(reason string) bool { return reason == balance.ErrForbidden.Error() }
