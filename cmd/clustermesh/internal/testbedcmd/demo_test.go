//go:build linux && !client && !image

package testbedcmd

import (
	"bytes"
	"os"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/testbed"
)

func TestDemoProgress(t *testing.T) {
	var out bytes.Buffer
	a := &demoProgress{p: &render.Printer{W: &out}}
	a.step(testbed.DemoEvent{Step: "bring up"})
	a.step(testbed.DemoEvent{Step: "bring up", Done: true, Took: 1234 * time.Millisecond, Detail: "four nodes"})
	a.step(testbed.DemoEvent{Step: "ask", Done: true, Took: time.Second, Err: os.ErrDeadlineExceeded})
	if want := "    1.2s  bring up\n          four nodes\n    1.0s  failed: ask\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
	out.Reset()
	a.live = true
	a.step(testbed.DemoEvent{Step: "measure"})
	a.step(testbed.DemoEvent{Step: "measure", Detail: "20 of 200"})
	a.step(testbed.DemoEvent{Step: "measure", Done: true, Took: time.Second})
	if want := "          measure …\r\x1b[K          measure … 20 of 200\r\x1b[K    1.0s  measure\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
