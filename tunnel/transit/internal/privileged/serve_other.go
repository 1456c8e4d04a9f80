//go:build !linux

package privileged

import (
	"context"
	"errors"
	"net/netip"
)

// Serve fails, because transit processes run only on Linux.
func Serve(context.Context, string, []netip.AddrPort) error { return errors.ErrUnsupported }
