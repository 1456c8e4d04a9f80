package render

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"causeway/lb"
)

// Pad makes s printable, and pads it with spaces.
func Pad(s string, width int) string {
	s = Printable(s)
	return s + strings.Repeat(" ", max(0, width-utf8.RuneCountInString(s)))
}

// Printable returns s on one line, with control characters escaped.
func Printable(s string) string {
	if strings.IndexFunc(s, Unprintable) < 0 {
		return s
	}
	var b strings.Builder
	for _, r := range s {
		switch {
		case r == '\n', r == '\t':
			b.WriteByte(' ')
		case Unprintable(r):
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}

// Unprintable reports whether Printable replaces r.
func Unprintable(r rune) bool { return !unicode.IsPrint(r) }

// Plural returns "1 node" or "2 nodes".
func Plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// Size formats a byte count.
func Size(n int64) string {
	switch {
	case n < 10<<10:
		return fmt.Sprintf("%d bytes", n)
	case n < 10<<20:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d MiB", n>>20)
}

// NodeName returns CLUSTER/NODE, or the cluster alone where the node isn't known.
func NodeName(cluster, node string) string {
	if node == "" {
		return cluster
	}
	return cluster + "/" + node
}

// HostPort returns "10.1.1.5:80/TCP".
func HostPort(host string, port uint16, protocol string) string {
	return net.JoinHostPort(host, strconv.Itoa(int(port))) + "/" + protocol
}

// RealSuffix returns the note after an alias that gives the address in its own
// cluster, or "" for the zero address.
func RealSuffix(real netip.Addr) string {
	if !real.IsValid() {
		return ""
	}
	return " (real: " + real.String() + ")"
}

// SourcesSuffix names the first allowed source CIDR and counts the rest. It is
// empty if all sources are allowed.
func SourcesSuffix(sources string) string {
	switch lb.Sources(sources) {
	case "":
		return ""
	case lb.NewSources(nil):
		return " (none)"
	}
	first, more, several := strings.Cut(sources, ",")
	if several {
		first += fmt.Sprintf(" +%d", strings.Count(more, ",")+1)
	}
	return " (only " + first + ")"
}

func BoolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}
