package http1

import "bytes"

// Some servers send malformed headers that all clients accept. A proxy must repair
// some of these faults (RFC 9112, 2.2, 5.1 and 5.2), and this one repairs the
// others to stay transparent. Requests are never repaired, because parsing one
// differently from the backend enables request smuggling (RFC 9112, 11.2).

// findResponseEnd returns the end of the response head at the start of b, or 0 if
// it is incomplete. The first seen bytes have already been scanned. Lines may
// end in a bare LF.
func findResponseEnd(b []byte, seen int) int {
	for at := max(seen-2, 0); ; {
		i := bytes.IndexByte(b[at:], '\n')
		if i < 0 {
			return 0
		}
		at += i + 1
		switch rest := b[at:]; {
		case bytes.HasPrefix(rest, headEnd[3:]):
			return at + 1
		case bytes.HasPrefix(rest, headEnd[2:]):
			return at + 2
		}
	}
}

// repairResponse returns a normalized response head: CRLF line ends, no folded
// lines, and no whitespace before a colon.
func repairResponse(raw []byte) []byte {
	repaired := make([]byte, 0, len(raw)+len(raw)/8)
	for at, n := 0, 0; at < len(raw); n++ {
		end := at + bytes.IndexByte(raw[at:], '\n')
		line := bytes.TrimSuffix(raw[at:end], headEnd[:1])
		at = end + 1
		if n > 1 && len(line) > 0 && (line[0] == ' ' || line[0] == '\t') {
			repaired = append(repaired[:len(repaired)-2], ' ') // It continues the previous field.
			line = bytes.TrimLeft(line, " \t")
		}
		if name, value, found := bytes.Cut(line, []byte{':'}); n > 0 && found {
			repaired = append(append(repaired, bytes.TrimRight(name, " \t")...), ':')
			line = value
		}
		repaired = append(append(repaired, line...), "\r\n"...)
	}
	return repaired
}
