package http2

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"golang.org/x/net/http2/hpack"
)

func TestEncoderWritesWhatHpackDoes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var ours, theirs output
	short := newEncoder(&ours)
	plain := hpack.NewEncoder(&theirs)
	for i := range 20_000 {
		if random.IntN(200) == 0 {
			size := uint32(maxTableSize - i/5)
			short.limit(size)
			plain.SetMaxDynamicTableSizeLimit(size)
		}
		f := hpack.HeaderField{
			Name:      []string{":path", "te", "x-a"}[random.IntN(3)],
			Value:     strings.Repeat("/", int(random.ExpFloat64()*6)),
			Sensitive: random.IntN(20) == 0,
		}
		ours.buf = nil
		theirs.buf = nil
		short.write(&f)
		if err := plain.WriteField(f); err != nil || !bytes.Equal(ours.buf, theirs.buf) {
			t.Fatalf("field %d, %v, is written as %x, want %x (%v)", i, f, ours.buf, theirs.buf, err)
		}
	}
}
