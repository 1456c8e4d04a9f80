package testbed

import (
	"fmt"
	"strconv"
	"strings"

	"causeway/internal/l4"
)

// Port is a protocol and port number, such as udp/7956. The zero value matches
// all packets.
type Port struct {
	Protocol l4.Protocol
	Number   uint16
}

// ParsePort reads udp/NUMBER or tcp/NUMBER.
func ParsePort(s string) (Port, error) {
	protocol, number, ok := strings.Cut(s, "/")
	n, err := strconv.ParseUint(number, 10, 16)
	p := Port{Protocol: l4.Protocol(strings.ToUpper(protocol)), Number: uint16(n)}
	if !ok || err != nil || n == 0 || (p.Protocol != l4.TCP && p.Protocol != l4.UDP) {
		return Port{}, fmt.Errorf("invalid port %q: use udp/NUMBER or tcp/NUMBER, such as udp/7956", s)
	}
	return p, nil
}

func (p Port) String() string {
	if p == (Port{}) {
		return ""
	}
	return fmt.Sprintf("%s/%d", strings.ToLower(string(p.Protocol)), p.Number)
}

// MarshalText uses the same format as String.
func (p Port) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText is like [ParsePort], but empty text yields the zero Port.
func (p *Port) UnmarshalText(text []byte) (err error) {
	*p = Port{}
	if len(text) > 0 {
		*p, err = ParsePort(string(text))
	}
	return err
}

// Set and Type let a Port be used as a flag value.
func (p *Port) Set(s string) error { return p.UnmarshalText([]byte(s)) }
func (p *Port) Type() string       { return "udp/NUMBER" }
