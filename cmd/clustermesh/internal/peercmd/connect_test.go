package peercmd

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

func TestConnectShowsPendingStepOnTerminal(t *testing.T) {
	var out bytes.Buffer
	v := &connectView{p: &render.Printer{W: &out}, live: true, token: clitest.TokenSecret, last: api.ConnectEvent{Stage: "join"}}
	v.waiting(1500 * time.Millisecond)
	if want := "   1.50s  waiting    exchanging certificates\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
	out.Reset()
	v.live = false
	v.waiting(time.Second)
	if out.Len() > 0 {
		t.Errorf("got %q on a pipe", out.String())
	}
}

func TestConnectErasesItsProgressLine(t *testing.T) {
	var out bytes.Buffer
	v := &phaseView{connectView: &connectView{p: &render.Printer{W: &out}, live: true}}
	v.waiting(time.Second)
	v.waiting(6 * time.Second)
	shown := clitest.WithoutProgress(out.String())
	v.clearProgress()
	if !strings.HasPrefix(shown, "   6.00s  waiting") || clitest.WithoutProgress(out.String()) != "" {
		t.Errorf("got %q", out.String())
	}
}
