package proxy

import (
	"strings"
	"testing"
	"testing/iotest"
)

type writes []string

func (w *writes) Write(p []byte) (int, error) {
	*w = append(*w, string(p))
	return len(p), nil
}

func TestOnlyWholeJSONLinesAreCopied(t *testing.T) {
	valid := strings.Repeat(`{"path":"/`+strings.Repeat("a", 500)+`"}`+"\n", 100)
	var got writes
	err := copyLines(&got, iotest.HalfReader(strings.NewReader("level=ERROR forged\n\n"+valid+"{\x1b}\n"+`{"cut":`)))
	if err != nil || strings.Join(got, "") != valid {
		t.Errorf("got %q, %v", got, err)
	}
	for _, text := range got {
		if len(text) > atomicWrite || !strings.HasSuffix(text, "\n") {
			t.Errorf("other output could split the write %q", text)
		}
	}
}
