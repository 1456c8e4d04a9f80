package match

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"unicode/utf8"
)

var (
	errBadPath   = errors.New("malformed path")
	errAmbiguous = errors.New("ambiguous path")
)

func unreserved(c byte) bool {
	return ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9') || c == '-' || c == '.' || c == '_' || c == '~'
}

// Normalize returns the path that rules are matched against (RFC 3986, 6.2.2):
// unreserved characters are decoded, non-ASCII bytes are escaped, escapes are in
// upper case, dot segments are resolved, and repeated slashes are merged. It
// returns path itself if that is already so.
func Normalize(path []byte) ([]byte, error) {
	if len(path) == 0 || path[0] != '/' {
		return nil, errBadPath
	}

	plain := true
	for i, c := range path {
		if c == '#' {
			return nil, errBadPath
		}
		if c == '%' || c >= utf8.RuneSelf || (i > 0 && path[i-1] == '/' && (c == '/' || c == '.')) {
			plain = false
		}
	}

	if plain {
		return path, nil
	}

	decoded, err := decodeUnreserved(path)
	if err != nil {
		return nil, err
	}
	return resolveDots(decoded), nil
}

func decodeUnreserved(path []byte) ([]byte, error) {
	const digits = "0123456789ABCDEF"
	out := make([]byte, 0, len(path))
	for i := 0; i < len(path); i++ {
		if c := path[i]; c >= utf8.RuneSelf {
			out = append(out, '%', digits[c>>4], digits[c&15])
			continue
		} else if c != '%' {
			out = append(out, c)
			continue
		}
		c, ok := unescape(path[i:])
		switch {
		case !ok || c == 0:
			return nil, errBadPath
		case unreserved(c):
			out = append(out, c)
		default:
			out = append(out, '%', digits[c>>4], digits[c&15])
		}
		i += 2
	}
	return out, nil
}

// unescape decodes the "%XX" that text starts with.
func unescape(text []byte) (c byte, ok bool) {
	if len(text) < 3 {
		return 0, false
	}

	for _, d := range text[1:3] {
		switch {
		case '0' <= d && d <= '9':
			c = c<<4 | (d - '0')
		case 'a' <= d|0x20 && d|0x20 <= 'f':
			c = c<<4 | (d | 0x20 - 'a' + 10)
		default:
			return 0, false
		}
	}
	return c, true
}

func resolveDots(path []byte) []byte {
	out := make([]byte, 0, len(path))
	directory := false
	for segment := range bytes.SplitSeq(path[1:], []byte("/")) {
		directory = true
		switch string(segment) {
		case "", ".":
		case "..":
			out = out[:max(bytes.LastIndexByte(out, '/'), 0)]
		default:
			out = append(append(out, '/'), segment...)
			directory = false
		}
	}

	if directory {
		out = append(out, '/')
	}
	return out
}

// looseReadings returns the other ways in which lenient servers read a
// normalized path: they drop ";parameters", decode it, or do both in either
// order. It fails if one has a ".." segment, which could lead out of the matched
// prefix. decodable lists the characters whose escapes count as decoded.
func looseReadings(path []byte, decodable string) (readings [][]byte, err error) {
	if !bytes.ContainsAny(path, `%\;`) {
		return nil, nil
	}

	bare := dropParameters(path)
	decoded := decodeLoosely(path, decodable)
	for _, loose := range [...][]byte{bare, decoded, decodeLoosely(bare, decodable), dropParameters(decoded)} {
		if bytes.Equal(loose, path) {
			continue
		}
		if hasParent(loose) {
			return nil, errAmbiguous
		}
		loose = resolveDots(loose)
		if !slices.ContainsFunc(readings, func(r []byte) bool { return bytes.Equal(r, loose) }) {
			readings = append(readings, loose)
		}
	}
	return readings, nil
}

const (
	// separators are what some servers split a path at.
	separators = `/\`
	// delimiters adds the reserved characters that a rule's path may contain.
	delimiters = separators + `!$&'()*+,;=:@`
)

func dropParameters(path []byte) []byte {
	out := make([]byte, 0, len(path))
	for segment := range bytes.SplitSeq(path[1:], []byte("/")) {
		segment, _, _ = bytes.Cut(segment, []byte(";"))
		out = append(append(out, '/'), segment...)
	}
	return out
}

// decodeLoosely also turns backslashes into slashes.
func decodeLoosely(path []byte, decodable string) []byte {
	out := make([]byte, 0, len(path))
	for i := 0; i < len(path); i++ {
		c := path[i]
		if c == '%' {
			if d, ok := unescape(path[i:]); ok && strings.IndexByte(decodable, d) >= 0 {
				c = d
				i += 2
			}
		}
		if c == '\\' {
			c = '/'
		}
		out = append(out, c)
	}
	return out
}

func hasParent(path []byte) bool {
	return bytes.Contains(path, []byte("/../")) || bytes.HasSuffix(path, []byte("/.."))
}

// Climbs reports whether any server could find a ".." segment in a path whose
// escapes are normalized.
func Climbs(path []byte) bool {
	whole := append([]byte("/"), path...)
	_, err := looseReadings(whole, delimiters)
	return err != nil || hasParent(whole)
}

// unmerged returns a valid path with normalized escapes if it has repeated slashes
// and no dot segments, and otherwise nil.
func unmerged(path []byte) []byte {
	if !bytes.Contains(path, []byte("//")) {
		return nil
	}
	path, _ = decodeUnreserved(path)
	for segment := range bytes.SplitSeq(path, []byte("/")) {
		if string(segment) == "." || string(segment) == ".." {
			return nil
		}
	}
	return path
}
