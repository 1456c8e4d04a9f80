package http2

import "golang.org/x/net/http2/hpack"

// encoder is hpack's, with a short cut for fields that come again and again. hpack
// looks each up in up to four maps, which is an eighth of what a call of gRPC costs.
type encoder struct {
	hpack *hpack.Encoder
	out   *output
	// known are fields that were written as one byte, their place in the table. All
	// places move when the table changes.
	known []knownField
}

type knownField struct {
	hpack.HeaderField
	as byte
}

const mostKnown = 16

// How a field begins that is in the table, is added to it, or follows a change of its
// size (RFC 7541, 6).
const indexed, indexing, sizeUpdate = 0x80, 0x40, 0x20

func newEncoder(out *output) *encoder { return &encoder{hpack: hpack.NewEncoder(out), out: out} }

func (e *encoder) write(f *hpack.HeaderField) {
	for i := range e.known {
		if e.known[i].HeaderField == *f {
			e.out.buf = append(e.out.buf, e.known[i].as)
			return
		}
	}
	start := len(e.out.buf)
	e.hpack.WriteField(*f) //nolint:errcheck // It is a buffer.
	switch written := e.out.buf[start:]; {
	case written[0]&indexed == 0 && written[0]&(indexing|sizeUpdate) != 0:
		e.known = e.known[:0]
	case len(written) == 1 && len(e.known) < mostKnown:
		e.known = append(e.known, knownField{*f, written[0]})
	}
}

// limit says how large the peer lets the table be.
func (e *encoder) limit(size uint32) {
	e.hpack.SetMaxDynamicTableSizeLimit(size)
	e.known = e.known[:0]
}

// restart has the peer forget what an earlier encoder has put into the table.
func (e *encoder) restart(size uint32) {
	e.limit(size)
	e.hpack.SetMaxDynamicTableSize(0)
	e.hpack.SetMaxDynamicTableSize(size)
}
