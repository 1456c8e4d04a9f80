//go:build !linux

package nodeapi

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// Listen fails: only the CLI is built for other systems, and it serves nothing.
func Listen(context.Context, netip.AddrPort) (net.Listener, error) {
	return nil, errors.ErrUnsupported
}
