package http2

import "golang.org/x/net/http2/hpack"

// encoder wraps hpack's encoder with a fast path for recurring fields. hpack looks
// each field up in up to four maps, which is an eighth of the cost of a gRPC call.
type encoder struct {
	hpack *hpack.Encoder
	out   *output
	// cache caches the fields that encode to a one-byte index. Any change to
	// the dynamic table invalidates it.
	cache []cachedField
}

type cachedField struct {
	hpack.HeaderField
	encoded byte
}

const maxCachedFields = 16

// First-byte patterns of an indexed field, a literal with indexing, and a table
// size update (RFC 7541, 6).
const indexed, indexing, sizeUpdate = 0x80, 0x40, 0x20

func newEncoder(out *output) *encoder { return &encoder{hpack: hpack.NewEncoder(out), out: out} }

func (e *encoder) write(f *hpack.HeaderField) {
	for i := range e.cache {
		if e.cache[i].HeaderField == *f {
			e.out.buf = append(e.out.buf, e.cache[i].encoded)
			return
		}
	}

	start := len(e.out.buf)
	e.hpack.WriteField(*f) //nolint:errcheck // It is a buffer.
	switch written := e.out.buf[start:]; {
	case written[0]&indexed == 0 && written[0]&(indexing|sizeUpdate) != 0:
		e.cache = e.cache[:0]
	case len(written) == 1 && len(e.cache) < maxCachedFields:
		e.cache = append(e.cache, cachedField{*f, written[0]})
	}
}

// limit applies the peer's limit on the dynamic table size.
func (e *encoder) limit(size uint32) {
	e.hpack.SetMaxDynamicTableSizeLimit(size)
	e.cache = e.cache[:0]
}

// restart makes the peer clear the dynamic table of an earlier encoder.
func (e *encoder) restart(size uint32) {
	e.limit(size)
	e.hpack.SetMaxDynamicTableSize(0)
	e.hpack.SetMaxDynamicTableSize(size)
}
