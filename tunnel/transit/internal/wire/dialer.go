package wire

import (
	"net"
	"syscall"
	"time"
)

// KeepAlive closes a TCP connection about 8 s after its other end has vanished.
var KeepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: time.Second, Count: 3}

// NewDialer returns a dialer for TCP connections to transit nodes.
func NewDialer() *net.Dialer { return &net.Dialer{KeepAliveConfig: KeepAlive, Control: Tune} }

// Tune sets the options of a TCP socket, as far as the platform has them.
func Tune(_, _ string, raw syscall.RawConn) error { return raw.Control(tune) }
