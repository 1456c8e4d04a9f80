package http1

import (
	"net/http"

	"causeway/lb/l7/exchange"
)

// The chunked transfer coding (RFC 9112, 7.1) is validated byte by byte and
// forwarded unchanged.

const (
	maxExtension = 256     // bytes after a chunk's size
	maxTrailer   = 8 << 10 // bytes of all trailer fields
	maxDigits    = 15      // of a chunk's size, so that it can't overflow
)

var (
	badChunk   = &protocolError{http.StatusBadRequest, "malformed chunk"}
	badTrailer = &protocolError{http.StatusBadRequest, "malformed trailer"}
)

type chunkState uint8

const (
	chunkSize  chunkState = iota
	chunkSpace            // whitespace after the size, which is dropped
	chunkExtension
	chunkSizeLF
	chunkData
	chunkDataCR
	chunkDataLF
	chunkTrailer
	chunkDone
)

// chunked is the parser state of a chunked body. The zero value is the start of
// a body.
type chunked struct {
	state     chunkState
	digits    int
	extra     int
	remaining int64 // of a chunk
	data      int64 // bytes of data so far, without the coding
	trailer   []byte
	// allowSpace allows whitespace after a chunk's size (RFC 9112, 7.1.1). It is
	// not forwarded.
	allowSpace bool
	// strip removes the framing. feed moves the bytes to forward to the start
	// of its input, and sets kept to their number.
	strip bool
	kept  int
	// mirror, if set, gets the data.
	mirror *exchange.Plan
	// screen, if set, makes trailers that it drops an error. They cannot be left
	// out, because the coding is forwarded as it arrives.
	screen *exchange.Plan
}

func (c *chunked) done() bool { return c.state == chunkDone }

// feed validates the next bytes, and returns how many belong to the body: all
// of them, unless the body ends first.
func (c *chunked) feed(p []byte) (n int, err *protocolError) {
	c.kept = 0
	for n < len(p) && c.state != chunkDone {
		if c.state == chunkData {
			part := int(min(c.remaining, int64(len(p)-n)))
			c.mirror.Mirror(p[n : n+part])
			if c.kept < n {
				copy(p[c.kept:], p[n:n+part])
			}
			c.kept += part
			n += part
			c.data += int64(part)
			c.remaining -= int64(part)
			if c.remaining == 0 {
				c.state = chunkDataCR
			}
			continue
		}

		if err := c.next(p[n]); err != nil {
			return n, err
		}

		if !c.strip && c.state != chunkSpace {
			if c.kept < n {
				p[c.kept] = p[n]
			}
			c.kept++
		}
		n++
	}
	return n, nil
}

// next consumes one byte of framing.
func (c *chunked) next(b byte) *protocolError {
	switch c.state {
	case chunkSize:
		digit, ok := hex(b)
		switch {
		case ok && c.digits < maxDigits:
			c.remaining = c.remaining<<4 | digit
			c.digits++
		case b == '\r' && c.digits > 0:
			c.state = chunkSizeLF
		case b == ';' && c.digits > 0:
			c.state = chunkExtension
			c.extra = 0
		case (b == ' ' || b == '\t') && c.digits > 0 && c.allowSpace:
			c.state = chunkSpace
			c.extra = 0
		default:
			return badChunk
		}
	case chunkSpace:
		c.extra++
		switch {
		case c.extra > maxExtension:
			return badChunk
		case b == ' ' || b == '\t':
		case b == '\r':
			c.state = chunkSizeLF
		case b == ';':
			c.state = chunkExtension
		default:
			return badChunk
		}
	case chunkExtension:
		c.extra++
		switch {
		case b == '\r':
			c.state = chunkSizeLF
		case !isValue[b] || c.extra > maxExtension:
			return badChunk
		}
	case chunkSizeLF:
		switch {
		case b != '\n':
			return badChunk
		case c.remaining == 0:
			c.state = chunkTrailer
		default:
			c.state = chunkData
		}
	case chunkDataCR:
		if b != '\r' {
			return badChunk
		}
		c.state = chunkDataLF
	case chunkDataLF:
		if b != '\n' {
			return badChunk
		}
		c.state = chunkSize
		c.digits = 0
	case chunkTrailer:
		return c.nextOfTrailer(b)
	}
	return nil
}

func hex(b byte) (int64, bool) {
	switch {
	case digit(b):
		return int64(b - '0'), true
	case b >= 'a' && b <= 'f':
		return int64(b-'a') + 10, true
	case b >= 'A' && b <= 'F':
		return int64(b-'A') + 10, true
	}
	return 0, false
}

// nextOfTrailer collects the trailer's lines, and checks each when it is complete.
func (c *chunked) nextOfTrailer(b byte) *protocolError {
	c.trailer = append(c.trailer, b)
	t := c.trailer
	switch {
	case len(t) > maxTrailer:
		return headersTooLarge
	case b != '\n':
		if len(t) >= 2 && t[len(t)-2] == '\r' {
			return badLineEnd
		}
		return nil
	case len(t) < 2 || t[len(t)-2] != '\r':
		return badLineEnd
	case len(t) == 2 || (len(t) >= 4 && t[len(t)-4] == '\r' && t[len(t)-3] == '\n'):
		if !validTrailer(t, c.screen) {
			return badTrailer
		}
		c.state = chunkDone
	}
	return nil
}

// validTrailer reports whether t has valid fields, none of which affects
// framing or routing (RFC 9110, 6.5.1).
func validTrailer(t []byte, screen *exchange.Plan) bool {
	var h head
	h.reset(t)
	if h.parseFields(0) != nil {
		return false
	}
	for i := range h.fields {
		f := &h.fields[i]
		if (f.kind != endToEnd && f.kind != traceParent) || (screen != nil && screen.DropsBytes(t[f.start:f.nameEnd])) {
			return false
		}
	}
	return true
}
