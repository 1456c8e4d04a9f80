package http1

import (
	"bytes"
	"net/http"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// protocolError is the reason for rejecting a message, with the status and text
// for a request's client. An invalid response always results in 502.
type protocolError struct {
	status int
	text   string
}

func (p *protocolError) Error() string { return p.text }

var (
	badLine         = &protocolError{http.StatusBadRequest, "malformed start line"}
	badMethod       = &protocolError{http.StatusBadRequest, "malformed method"}
	badTarget       = &protocolError{http.StatusBadRequest, "malformed request target"}
	badVersion      = &protocolError{http.StatusHTTPVersionNotSupported, "only HTTP/1.0 and HTTP/1.1 are supported"}
	badLineEnd      = &protocolError{http.StatusBadRequest, "bare CR or LF"}
	badField        = &protocolError{http.StatusBadRequest, "malformed field"}
	badHost         = &protocolError{http.StatusBadRequest, "exactly one valid Host header is required"}
	badLength       = &protocolError{http.StatusBadRequest, "malformed or repeated Content-Length"}
	badFraming      = &protocolError{http.StatusBadRequest, "Content-Length and Transfer-Encoding exclude each other"}
	badEncoding     = &protocolError{http.StatusBadRequest, "malformed or misplaced Transfer-Encoding"}
	unknownCoding   = &protocolError{http.StatusNotImplemented, "only chunked Transfer-Encoding is supported"}
	badStatus       = &protocolError{http.StatusBadGateway, "malformed status"}
	badSwitch       = &protocolError{http.StatusBadGateway, "the backend switched to a protocol that was not requested"}
	connectRejected = &protocolError{http.StatusMethodNotAllowed, "CONNECT is not supported for services"}
	headersTooLarge = &protocolError{http.StatusRequestHeaderFieldsTooLarge, "the header block is too large"}
	tooManyFields   = &protocolError{http.StatusRequestHeaderFieldsTooLarge, "too many fields"}
	targetTooLong   = &protocolError{http.StatusRequestURITooLong, "the request target is too long"}
)

// kind classifies the header fields that the proxy handles specially.
type kind uint8

const (
	endToEnd kind = iota
	hopByHop      // never passed on (RFC 9110, 7.6.1)
	connectionField
	upgradeField
	lengthField
	encodingField
	hostField
	forwardedFor
	forwardedProto
	traceParent
	expectField
	keepAliveField
	credentialsField
)

var kinds = []struct {
	name string
	kind kind
}{
	{"te", hopByHop}, {"keep-alive", keepAliveField}, {"proxy-connection", hopByHop},
	// Clients do not know of this proxy, so proxy credentials are for the backend.
	{"authorization", credentialsField}, {"proxy-authorization", credentialsField},
	{"connection", connectionField}, {"upgrade", upgradeField}, {"content-length", lengthField},
	{"transfer-encoding", encodingField},
	{"host", hostField}, {"x-forwarded-for", forwardedFor}, {"x-forwarded-proto", forwardedProto},
	{"traceparent", traceParent}, {"expect", expectField},
}

// kindsByLength lets most fields skip all name comparisons.
var kindsByLength [24][]struct {
	name string
	kind kind
}

// Tables of the bytes that may be in a token (RFC 9110, 5.6.2), in a field's
// value (5.5), in a request target and in a host (RFC 3986, 2.2 and 3.2.2).
var isToken, isValue, isTarget, isHost [256]bool

func init() {
	for _, k := range kinds {
		kindsByLength[len(k.name)] = append(kindsByLength[len(k.name)], k)
	}
	for c := range 256 {
		alphanumeric := (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
		in := func(set string) bool { return bytes.IndexByte([]byte(set), byte(c)) >= 0 }
		isToken[c] = alphanumeric || in("!#$%&'*+-.^_`|~")
		isValue[c] = (c >= ' ' && c != 0x7f) || c == '\t'
		isTarget[c] = c > ' ' && c != 0x7f && c != '#' // curl sends non-ASCII bytes, and nginx forwards them too.
		isHost[c] = alphanumeric || in("-._~%!$&'()*+,;=:[]")
	}
}

func kindOf(name []byte) kind {
	if len(name) < len(kindsByLength) {
		for i := range kindsByLength[len(name)] {
			if k := &kindsByLength[len(name)][i]; equalFold(name, k.name) {
				return k.kind
			}
		}
	}
	return endToEnd
}

// equalFold compares b with a lower-case ASCII string, ignoring case.
func equalFold(b []byte, lower string) bool {
	if len(b) != len(lower) {
		return false
	}
	for i, c := range b {
		if c >= 'A' && c <= 'Z' {
			c += 'a' - 'A'
		}
		if c != lower[i] {
			return false
		}
	}
	return true
}

// field holds the offsets of a header field in a head.
type field struct {
	start, nameEnd, value, valueEnd, end int
	kind                                 kind
	drop                                 bool // not forwarded
}

// head is a message's start line and fields, parsed in place.
type head struct {
	raw        []byte // includes the final empty line
	size       int    // size as received, which differs if raw was repaired
	isResponse bool
	repaired   bool
	// spaceInName means that a field name contains a space. All clients accept
	// that, but Python's ends the headers there, and so reads the body until
	// the connection closes.
	spaceInName bool
	line        int // where the start line begins
	lineEnd     int // where the first field begins
	minor       int // of the version: HTTP/1.minor
	fields      []field

	method, target []byte // of a request
	authority      []byte // of a target in absolute form; nil: it has none
	host           []byte
	status         int // of a response

	length  int64 // Content-Length; -1: none
	chunked bool

	closing, keepAlive bool // Connection has close, keep-alive
	upgrade            []byte
	trace              []byte
	expects            bool
	named              bool // Connection names other fields
	forwarded          bool // there is X-Forwarded-For
	connectionBytes    int
	hosts              int
	keepAliveParams    []byte // Keep-Alive: how long the other side keeps an idle connection
	wantsUpgrade       bool   // Connection has upgrade
	bindsConnection    bool   // it has credentials that authenticate the connection
}

var headEnd = []byte("\r\n\r\n")

// findHead returns the end of the header block at the start of b, or 0 if it is
// incomplete. The first seen bytes have already been scanned. A bare LF fails
// early.
func findHead(b []byte, seen int) (int, *protocolError) {
	if i := bytes.Index(b[max(seen-3, 0):], headEnd); i >= 0 {
		return max(seen-3, 0) + i + len(headEnd), nil
	}
	for at := seen; at < len(b); at++ {
		i := bytes.IndexByte(b[at:], '\n')
		if i < 0 {
			break
		}
		at += i
		if at == 0 || b[at-1] != '\r' {
			return 0, badLineEnd
		}
	}
	return 0, nil
}

func (h *head) reset(raw []byte) {
	fields := h.fields[:0]
	*h = head{raw: raw, size: len(raw), fields: fields, length: -1}
}

// parseRequest parses a whole request head.
func (h *head) parseRequest(raw []byte, maxFields int) *protocolError {
	h.reset(raw)
	if raw[0] == '\r' && raw[1] == '\n' && len(raw) > 4 {
		h.line = 2 // Ignore one empty line before a request (RFC 9112, 2.2).
	}
	at := h.line
	for isToken[raw[at]] {
		at++
	}
	if at == h.line || raw[at] != ' ' {
		return badMethod
	}
	h.method = raw[h.line:at]
	at++
	start := at
	for isTarget[raw[at]] {
		at++
	}
	if at == start || raw[at] != ' ' {
		return badTarget
	}
	h.target = raw[start:at]
	at++
	if p := h.parseVersion(at); p != nil {
		return p
	}
	at += len("HTTP/1.1")
	if raw[at] != '\r' || raw[at+1] != '\n' {
		return badLine
	}
	h.lineEnd = at + 2
	if p := h.parseFields(maxFields); p != nil {
		return p
	}
	if p := h.checkTarget(); p != nil {
		return p
	}
	if h.chunked && h.minor == 0 {
		return badEncoding
	}
	return nil
}

func (h *head) parseVersion(at int) *protocolError {
	v := h.raw[at:]
	if len(v) < len("HTTP/1.1") || string(v[:5]) != "HTTP/" || v[6] != '.' || !digit(v[5]) || !digit(v[7]) {
		return badLine
	}
	if v[5] != '1' || v[7] > '1' {
		return badVersion
	}
	h.minor = int(v[7] - '0')
	return nil
}

func digit(c byte) bool { return c >= '0' && c <= '9' }

// parseResponse parses a complete response head, repairing it if necessary.
func (h *head) parseResponse(raw []byte, maxFields int) *protocolError {
	h.reset(raw)
	h.isResponse = true
	p := h.parseResponseFields(maxFields)
	if p == nil || p == tooManyFields {
		return p
	}
	h.reset(repairResponse(raw))
	h.size = len(raw)
	h.isResponse = true
	h.repaired = true
	return h.parseResponseFields(maxFields)
}

func (h *head) parseResponseFields(maxFields int) *protocolError {
	raw := h.raw
	if p := h.parseVersion(0); p != nil {
		return badStatus
	}
	at := len("HTTP/1.1")
	if len(raw) < at+6 || raw[at] != ' ' || !digit(raw[at+1]) || !digit(raw[at+2]) || !digit(raw[at+3]) ||
		raw[at+1] == '0' {
		return badStatus
	}
	h.status = int(raw[at+1]-'0')*100 + int(raw[at+2]-'0')*10 + int(raw[at+3]-'0')
	at += 4
	if raw[at] == ' ' {
		for isValue[raw[at]] {
			at++
		}
	}
	if raw[at] != '\r' || raw[at+1] != '\n' {
		return badStatus
	}
	h.lineEnd = at + 2
	return h.parseFields(maxFields)
}

// parseFields parses from lineEnd on. The head ends with an empty line, so that
// every loop ends at a CR.
func (h *head) parseFields(maxFields int) *protocolError {
	b := h.raw
	at := h.lineEnd
	for b[at] != '\r' {
		f := field{start: at}
		for isToken[b[at]] || (h.repaired && b[at] == ' ' && at > f.start) {
			h.spaceInName = h.spaceInName || b[at] == ' '
			at++
		}
		if at == f.start || b[at] != ':' {
			return badField // Also a folded line, and a blank before the colon.
		}
		f.nameEnd = at
		at++
		for b[at] == ' ' || b[at] == '\t' {
			at++
		}
		f.value = at
		for isValue[b[at]] {
			at++
		}
		if b[at] != '\r' || b[at+1] != '\n' {
			return badLineEnd
		}
		f.valueEnd = at
		for f.valueEnd > f.value && (b[f.valueEnd-1] == ' ' || b[f.valueEnd-1] == '\t') {
			f.valueEnd--
		}
		at += 2
		f.end = at
		if maxFields > 0 && len(h.fields) >= maxFields {
			return tooManyFields
		}
		f.kind = kindOf(b[f.start:f.nameEnd])
		if f.kind != endToEnd {
			if p := h.recordField(&f); p != nil {
				return p
			}
		}
		h.fields = append(h.fields, f)
	}
	if at+2 != len(b) || b[at+1] != '\n' {
		return badLineEnd
	}
	if h.chunked && h.length >= 0 {
		if !h.isResponse {
			return badFraming
		}
		h.dropLength()
	}
	if h.named {
		h.dropNamed()
	}
	return nil
}

// recordField records a field that the proxy handles specially.
func (h *head) recordField(f *field) *protocolError {
	value := h.raw[f.value:f.valueEnd]
	switch f.kind {
	case hopByHop:
		f.drop = true
	case connectionField:
		f.drop = true
		h.connectionBytes += len(value)
		if h.connectionBytes > maxConnectionBytes {
			return headersTooLarge
		}
		return h.connection(value)
	case upgradeField:
		f.drop = true
		if len(h.upgrade) > 0 && len(value) > 0 {
			value = bytes.Join([][]byte{h.upgrade, value}, []byte(", ")) // It is a list (RFC 9110, 7.8).
		}
		if len(value) > 0 {
			h.upgrade = value
		}
	case lengthField:
		if h.length < 0 {
			return h.parseLength(value)
		}
		// A response may repeat the same length (RFC 9112, 6.3). Forward it once.
		if !h.isResponse || !bytes.Equal(value, h.find("content-length")) {
			return badLength
		}
		f.drop = true
	case encodingField:
		if h.chunked {
			return badEncoding
		}
		if !equalFold(value, "chunked") {
			return unknownCoding
		}
		h.chunked = true
	case hostField:
		h.hosts++
		h.host = value
	case forwardedFor:
		h.forwarded = true
	case traceParent:
		h.trace = value
	case credentialsField:
		h.bindsConnection = h.bindsConnection || exchange.BindsConnection(value)
	case expectField:
		h.expects = true
	case keepAliveField:
		f.drop = true
		h.keepAliveParams = value
	}
	return nil
}

func (h *head) parseLength(value []byte) *protocolError {
	if len(value) == 0 || len(value) > 18 {
		return badLength
	}
	var n int64
	for _, c := range value {
		if !digit(c) {
			return badLength
		}
		n = n*10 + int64(c-'0')
	}
	h.length = n
	return nil
}

// maxConnectionBytes limits a message's Connection headers together, because
// dropNamed scans them once for every other header.
const maxConnectionBytes = 1 << 10

// connection reads the options of a Connection field.
func (h *head) connection(value []byte) *protocolError {
	for len(value) > 0 {
		option := value
		if i := bytes.IndexByte(value, ','); i >= 0 {
			option = value[:i]
			value = value[i+1:]
		} else {
			value = nil
		}
		option = bytes.Trim(option, " \t")
		for _, c := range option {
			if !isToken[c] {
				return badField
			}
		}
		switch {
		case len(option) == 0:
		case equalFold(option, "close"):
			h.closing = true
		case equalFold(option, "keep-alive"):
			h.keepAlive = true
		case equalFold(option, "upgrade"):
			h.wantsUpgrade = true
		default:
			h.named = true
		}
	}
	return nil
}

// dropLength removes Content-Length from a chunked response, as a proxy must
// (RFC 9112, 6.3).
func (h *head) dropLength() {
	h.length = -1
	for i := range h.fields {
		if f := &h.fields[i]; f.kind == lengthField {
			f.drop = true
		}
	}
}

// dropNamed drops the fields that Connection names, except those that route or
// frame the message, which a peer must not be able to remove.
func (h *head) dropNamed() {
	for i := range h.fields {
		f := &h.fields[i]
		if f.drop || f.kind == hostField || f.kind == lengthField || f.kind == encodingField {
			continue
		}
		name := h.raw[f.start:f.nameEnd]
		for j := range h.fields {
			c := &h.fields[j]
			if c.kind == connectionField && hasOption(h.raw[c.value:c.valueEnd], name) {
				f.drop = true
			}
		}
	}
}

// hasOption reports whether a comma-separated list contains option, ignoring case.
func hasOption(list, option []byte) bool {
	for len(list) > 0 {
		o := list
		if i := bytes.IndexByte(list, ','); i >= 0 {
			o = list[:i]
			list = list[i+1:]
		} else {
			list = nil
		}
		if bytes.EqualFold(bytes.Trim(o, " \t"), option) {
			return true
		}
	}
	return false
}

// checkTarget checks the target's form (RFC 9112, 3.2) and the host.
func (h *head) checkTarget() *protocolError {
	switch {
	case string(h.method) == "CONNECT":
		return connectRejected
	case h.target[0] == '/', len(h.target) == 1 && h.target[0] == '*' && string(h.method) == "OPTIONS":
	default:
		if p := h.splitAbsolute(); p != nil {
			return p
		}
	}
	if h.hosts > 1 || (h.hosts == 0 && h.minor == 1) || !validHost(h.host) {
		return badHost
	}
	if h.authority != nil {
		if len(h.authority) == 0 || !validHost(h.authority) {
			return badHost
		}
		h.host = h.authority // It overrides the Host field (RFC 9112, 3.2.2).
	}
	return nil
}

func validHost(host []byte) bool { return all(host, &isHost) }

var rootTarget = []byte("/")
var starTarget = []byte("*")

// splitAbsolute splits a target in absolute form, so that the backend is sent
// one in origin form.
func (h *head) splitAbsolute() *protocolError {
	scheme, rest, found := bytes.Cut(h.target, []byte("://"))
	if !found || (!equalFold(scheme, "http") && !equalFold(scheme, "https")) {
		return badTarget
	}
	end := bytes.IndexAny(rest, "/?")
	switch {
	case end < 0 && string(h.method) == "OPTIONS":
		h.authority = rest
		h.target = starTarget
	case end < 0:
		h.authority = rest
		h.target = rootTarget
	case rest[end] == '?':
		h.authority, h.target = rest[:end], append([]byte("/"), rest[end:]...)
	default:
		h.authority = rest[:end]
		h.target = rest[end:]
	}
	return nil
}

// find returns the first value of a field, or nil. The name is in lower case.
func (h *head) find(name string) []byte {
	for i := range h.fields {
		f := &h.fields[i]
		if equalFold(h.raw[f.start:f.nameEnd], name) {
			return h.raw[f.value:f.valueEnd]
		}
	}
	return nil
}

// joined returns all lines of a header as one value, or nil. It ignores an
// end-to-end header that Connection names, because nothing must be decided by a
// header that the backend does not get.
func (h *head) joined(name string) (value []byte) {
	for i := range h.fields {
		f := &h.fields[i]
		if equalFold(h.raw[f.start:f.nameEnd], name) && (!f.drop || f.isHopByHop()) {
			value = routing.JoinField(name, value, h.raw[f.value:f.valueEnd])
		}
	}
	return value
}

// isHopByHop reports whether a field is hop-by-hop by its name alone.
func (f *field) isHopByHop() bool {
	return f.kind == hopByHop || f.kind == connectionField || f.kind == upgradeField || f.kind == keepAliveField
}

// cookie returns the value of the first cookie of that name, or nil (RFC 6265, 4.2).
func (h *head) cookie(name string) []byte {
	for i := range h.fields {
		f := &h.fields[i]
		if f.drop || !equalFold(h.raw[f.start:f.nameEnd], "cookie") {
			continue
		}
		for pairs := h.raw[f.value:f.valueEnd]; len(pairs) > 0; {
			pair := pairs
			if j := bytes.IndexByte(pairs, ';'); j >= 0 {
				pair = pairs[:j]
				pairs = pairs[j+1:]
			} else {
				pairs = nil
			}
			pair = bytes.Trim(pair, " \t")
			if len(pair) > len(name) && pair[len(name)] == '=' && string(pair[:len(name)]) == name {
				return pair[len(name)+1:]
			}
		}
	}
	return nil
}
