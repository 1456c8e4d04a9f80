package http2

import (
	"strconv"
	"time"

	"golang.org/x/net/http2/hpack"
)

// nameByte marks the bytes allowed in a field name: token characters except
// upper case (RFC 9113, 8.2.1).
var nameByte = func() (t [256]bool) {
	for _, c := range "!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyz" {
		t[c] = true
	}
	return t
}()

func validField(f *hpack.HeaderField) bool {
	if f.Name == "" {
		return false
	}
	for i := range len(f.Name) {
		if !nameByte[f.Name[i]] {
			return false
		}
	}
	if !validValue(f.Value) {
		return false
	}
	switch f.Name {
	case "connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade":
		return false
	case "te":
		return f.Value == "trailers"
	}
	return true
}

func validValue(v string) bool {
	for i := range len(v) {
		if c := v[i]; (c < ' ' && c != '\t') || c == 0x7f {
			return false
		}
	}
	return true
}

func validTrailers(fields []hpack.HeaderField) bool {
	for i := range fields {
		if !validField(&fields[i]) {
			return false
		}
	}
	return true
}

func isGRPC(t string) bool {
	const g = "application/grpc"
	return len(t) >= len(g) && t[:len(g)] == g && (len(t) == len(g) || t[len(g)] == '+' || t[len(g)] == ';')
}

// parseTimeout parses a grpc-timeout value: up to 8 digits and a unit. 0 means
// no timeout.
func parseTimeout(v string) time.Duration {
	if len(v) < 2 || len(v) > 9 {
		return 0
	}
	n, err := strconv.ParseUint(v[:len(v)-1], 10, 32)
	if err != nil {
		return 0
	}
	unit := map[byte]time.Duration{
		'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': 1,
	}[v[len(v)-1]]
	if unit == 0 || (unit == time.Hour && n > 1_000_000) {
		return 0
	}
	return max(time.Duration(n)*unit, 1)
}

func cookieValue(header, name string) (string, bool) {
	for len(header) > 0 {
		for len(header) > 0 && (header[0] == ' ' || header[0] == ';') {
			header = header[1:]
		}
		end := 0
		for end < len(header) && header[end] != ';' {
			end++
		}
		pair := header[:end]
		header = header[end:]
		if len(pair) > len(name) && pair[:len(name)] == name && pair[len(name)] == '=' {
			return pair[len(name)+1:], true
		}
	}
	return "", false
}

// parseResponse parses response headers. status is 0 if they are malformed.
func parseResponse(fields []hpack.HeaderField) (status int, length int64, grpc int) {
	length = -1
	grpc = -1
	for i := range fields {
		f := &fields[i]
		if f.Name != "" && f.Name[0] == ':' {
			if i != 0 || f.Name != ":status" || len(f.Value) != 3 {
				return 0, 0, 0
			}
			n, err := strconv.Atoi(f.Value)
			if err != nil || n < 100 {
				return 0, 0, 0
			}
			status = n
			continue
		}
		if !validField(f) {
			return 0, 0, 0
		}
		switch f.Name {
		case "content-length":
			n, err := strconv.ParseUint(f.Value, 10, 62)
			if err != nil || (length >= 0 && length != int64(n)) {
				return 0, 0, 0
			}
			length = int64(n)
		case "grpc-status":
			grpc = grpcStatus(f.Value)
		}
	}
	return status, length, grpc
}

func grpcStatus(v string) int {
	if n, err := strconv.Atoi(v); err == nil && n >= 0 && n < 1000 {
		return n
	}
	return 2
}
