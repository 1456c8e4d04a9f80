package wire

import (
	"encoding/binary"
	"errors"
	"io"
	"math"
)

// MaxRun is the size of the largest run in bytes.
const MaxRun = math.MaxUint16

// recordPrefix holds a run's length and frame size.
const recordPrefix = 4

// AppendRecord encodes a run for a TLS connection, which authenticates it. Only
// the first frame's header is meaningful. The others keep their space, so that
// the receiver can forward the run over UDP without moving it.
func AppendRecord(b []byte, h Header, run Run) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(run.Bytes)))
	b = binary.BigEndian.AppendUint16(b, uint16(min(run.Size, len(run.Bytes))))
	start := len(b)
	b = append(b, run.Bytes...)
	for _, frame := range (Run{b[start:], run.Size}).All() {
		clear(frame[:HeaderSize])
	}
	h.put(b[start:], 0, 0)
	return b
}

var errRecord = errors.New("malformed record")

// ReadRecord reads a run into buf, which must hold MaxRun bytes.
func ReadRecord(r io.Reader, buf []byte) (Header, Run, error) {
	if _, err := io.ReadFull(r, buf[:recordPrefix]); err != nil {
		return Header{}, Run{}, err
	}
	length := int(binary.BigEndian.Uint16(buf))
	size := int(binary.BigEndian.Uint16(buf[2:]))
	if size < HeaderSize || size > length || (length%size != 0 && length%size < HeaderSize) {
		return Header{}, Run{}, errRecord
	}
	if _, err := io.ReadFull(r, buf[:length]); err != nil {
		return Header{}, Run{}, err
	}
	h, _, ok := Parse(buf[:size])
	if !ok {
		return Header{}, Run{}, errRecord
	}
	return h, Run{buf[:length], size}, nil
}
