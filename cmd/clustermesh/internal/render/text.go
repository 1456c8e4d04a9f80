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

// pad makes s printable, and fills it up with blanks.
func Pad(s string, width int) string {
	s = Printable(s)
	return s + strings.Repeat(" ", max(0, width-utf8.RuneCountInString(s)))
}

// printable returns s on one line, without characters that would drive a terminal.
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

func Unprintable(r rune) bool { return !unicode.IsPrint(r) }

func Plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// size is a number of bytes for people.
func Size(n int64) string {
	switch {
	case n < 10<<10:
		return fmt.Sprintf("%d bytes", n)
	case n < 10<<20:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d MiB", n>>20)
}

// qualified returns CLUSTER/NODE, or the cluster alone where the node isn't known.
func NodeName(cluster, node string) string {
	if node == "" {
		return cluster
	}
	return cluster + "/" + node
}

func HostPort(host string, port uint16, protocol string) string {
	return net.JoinHostPort(host, strconv.Itoa(int(port))) + "/" + protocol
}

// there follows a local name with what its own cluster calls the address; it is
// empty for the invalid one.
func RealSuffix(real netip.Addr) string {
	if !real.IsValid() {
		return ""
	}
	return " (real: " + real.String() + ")"
}

// SourcesSuffix names the first of the ranges that clients must be in, and says how many there are besides; "" if everybody may come.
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
