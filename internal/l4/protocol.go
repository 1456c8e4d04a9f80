// Package l4 names the transport protocols.
package l4

// Protocol is the transport protocol of a port.
type Protocol string

const (
	TCP Protocol = "TCP"
	UDP Protocol = "UDP"
)
