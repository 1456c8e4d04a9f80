package match

import (
	"bytes"
	"errors"
)

var (
	errBadPath   = errors.New("malformed path")
	errAmbiguous = errors.New("ambiguous path")
)

func unreserved(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '.' || c == '_' || c == '~'
}

// Normalize returns the path that is matched and forwarded (RFC 3986, 6.2.2):
// unreserved characters are decoded, other escapes are in upper case, dot
// segments are resolved, and repeated slashes are merged. It returns path
// itself if that is already so.
func Normalize(path []byte) ([]byte, error) {
	if len(path) == 0 || path[0] != '/' {
		return nil, errBadPath
	}
	plain := true
	for i, c := range path {
		if c == '#' {
			return nil, errBadPath
		}
		if c == '%' || i > 0 && path[i-1] == '/' && (c == '/' || c == '.') {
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
		if path[i] != '%' {
			out = append(out, path[i])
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
			out, directory = append(append(out, '/'), segment...), false
		}
	}
	if directory {
		out = append(out, '/')
	}
	return out
}

// looseReading returns a normalized path as a lenient server reads it, for
// which %2F and backslashes separate segments and ";" starts parameters. It
// returns nil if there is no other reading, and an error if that reading has a
// ".." segment, which could lead out of the matched prefix.
func looseReading(path []byte) ([]byte, error) {
	if !bytes.ContainsAny(path, `%\;`) {
		return nil, nil
	}
	split := path
	for _, separator := range [...]string{"%2F", "%5C", `\`} {
		split = bytes.ReplaceAll(split, []byte(separator), []byte("/"))
	}
	loose := make([]byte, 0, len(split))
	for segment := range bytes.SplitSeq(split[1:], []byte("/")) {
		segment, _, _ = bytes.Cut(segment, []byte(";"))
		if string(segment) == ".." {
			return nil, errAmbiguous
		}
		loose = append(append(loose, '/'), segment...)
	}
	if bytes.Equal(loose, path) {
		return nil, nil
	}
	return resolveDots(loose), nil
}

// Climbs reports whether any server could find a ".." segment in a path whose
// escapes are normalized.
func Climbs(path []byte) bool {
	whole := append(append([]byte("/"), path...), '/')
	_, err := looseReading(whole)
	return err != nil || bytes.Contains(whole, []byte("/../"))
}
