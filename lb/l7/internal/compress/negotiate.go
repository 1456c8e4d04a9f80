package compress

import (
	"slices"
	"strconv"
	"strings"
)

// Negotiate returns the offered encoding with the highest weight in an
// Accept-Encoding header (RFC 9110, 12.5.3), and the first of equal ones. It
// returns "" if the client accepts none, or prefers the body as it is.
func Negotiate(offered []string, accept string) (best string) {
	top := 0.0
	for _, encoding := range offered {
		if q := weight(accept, encoding); q > top && pools[encoding] != nil {
			best = encoding
			top = q
		}
	}
	if weight(accept, "identity") > top {
		return ""
	}
	return best
}

// weight returns an encoding's q-value. It is 0 if that is malformed.
func weight(accept, encoding string) (q float64) {
	for element := range strings.SplitSeq(accept, ",") {
		name, parameter, _ := strings.Cut(element, ";")
		name = strings.TrimSpace(name)
		switch {
		case strings.EqualFold(name, encoding), encoding == "gzip" && strings.EqualFold(name, "x-gzip"):
			return parseWeight(parameter)
		case name == "*":
			q = parseWeight(parameter)
		}
	}
	return q
}

func parseWeight(parameter string) float64 {
	parameter = strings.TrimSpace(parameter)
	if parameter == "" {
		return 1
	}
	name, value, _ := strings.Cut(parameter, "=")
	if q, err := strconv.ParseFloat(value, 64); err == nil && strings.EqualFold(name, "q") && q >= 0 && q <= 1 {
		return q
	}
	return 0
}

// Lists reports whether a comma-separated header contains token, in any case.
func Lists(header, token string) bool {
	for element := range strings.SplitSeq(header, ",") {
		if strings.EqualFold(strings.TrimSpace(element), token) {
			return true
		}
	}
	return false
}

// boundToBytes are headers that describe the body exactly as it was sent.
var boundToBytes = []string{"content-range", "content-digest", "repr-digest", "digest", "content-md5"}

// Suits reports whether a response's headers allow compression. types are media
// types or "TYPE/*", and empty for the common text formats.
func Suits(types []string, header func(name string) string) bool {
	if !selects(types, header("content-type")) || Lists(header("cache-control"), "no-transform") {
		return false
	}
	if encoding := header("content-encoding"); encoding != "" && !strings.EqualFold(encoding, "identity") {
		return false
	}
	for _, name := range boundToBytes {
		if header(name) != "" {
			return false
		}
	}
	return true
}

// commonTypes adds to the types that end in +json or +xml.
var commonTypes = []string{
	"text/*", "application/json", "application/x-ndjson", "application/javascript", "application/x-javascript",
	"application/xml", "application/yaml", "application/wasm", "application/vnd.ms-fontobject", "font/ttf", "font/otf",
	"image/x-icon", "image/vnd.microsoft.icon",
}

func selects(types []string, contentType string) bool {
	media, _, _ := strings.Cut(contentType, ";")
	media = strings.ToLower(strings.TrimSpace(media))
	// An event stream would hold an encoder for hours, and gRPC has its own compression.
	if media == "" || media == "text/event-stream" || strings.HasPrefix(media, "application/grpc") {
		return false
	}

	if len(types) == 0 {
		if strings.HasSuffix(media, "+json") || strings.HasSuffix(media, "+xml") {
			return true
		}
		types = commonTypes
	}

	return slices.ContainsFunc(types, func(t string) bool {
		if prefix, wildcard := strings.CutSuffix(t, "*"); wildcard {
			return prefix == "*/" || (len(media) > len(prefix) && strings.EqualFold(media[:len(prefix)], prefix))
		}
		return strings.EqualFold(t, media)
	})
}
