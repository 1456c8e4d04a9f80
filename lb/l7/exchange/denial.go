package exchange

import (
	"causeway/lb/l7/internal/balance"
	"causeway/policy"
)

// A proxy marks its response to a request that a network policy denies, as RFC 9209
// describes. By that, a proxy on the client's node tells it from an application's 403,
// which is no failure.
//
// An application can send the mark too. The proxy of its own policy removes that one. Without
// such a proxy, the mark is believed only on a response that is otherwise no failure.
const (
	DenialHeader = "proxy-status"
	DenialValue  = "causeway; error=http_request_denied"
)

// IsDenial reports whether a reason for a local response needs that mark.
func IsDenial(reason string) bool { return reason == balance.ErrForbidden.Error() }

// AtBackend reports whether the proxy serves the connection for its destination's policy.
func (c *Client) AtBackend() bool { return c.Original != nil && c.Original.Direction == policy.Ingress }
