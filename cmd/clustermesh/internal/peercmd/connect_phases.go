package peercmd

import (
	"fmt"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

// phaseView shows a connect with one line per phase and peer. Failed
// checks, notices and the rollback are still shown in full.
type phaseView struct {
	*connectView
	stage, peer             string // the phase in progress
	first                   string // its first text
	passed, skipped, failed int
	progress                bool // the cursor is at the end of a progress line
}

func (v *phaseView) event(e api.ConnectEvent) error {
	v.clearProgress()
	if e.Stage != v.stage || e.Peer != v.peer {
		if e.Stage != "undo" && e.Stage != api.StageRenumber && e.Error == "" {
			v.printPhase()
		}
		*v = phaseView{connectView: v.connectView, stage: e.Stage, peer: e.Peer}
	}
	_, summarized := phaseResults[e.Stage]
	switch {
	case e.Check != nil && e.Check.Outcome == "failed":
		v.failed++
		return v.connectView.event(e)
	case !summarized || e.Notice:
		return v.connectView.event(e)
	case e.Check != nil && e.Check.Outcome == "skipped":
		v.skipped++
	case e.Check != nil:
		v.passed++
	case v.first == "":
		v.first = e.Text
		if e.Stage == "plan" { // before the notices that refer to it
			return v.connectView.event(e)
		}
	}
	v.last = e
	return nil
}

// phaseResults holds the line that ends each summarized stage. The plan's first
// event is its summary.
var phaseResults = map[string]string{
	"preflight": "%s is reachable and compatible",
	"plan":      "",
	"join":      "exchanged certificates with %s",
	"verify":    "traffic flows to and from %s",
}

// printPhase prints the result of the phase that has just succeeded.
func (v *phaseView) printPhase() {
	result := phaseResults[v.stage]
	if result == "" {
		return
	}
	text := fmt.Sprintf(result, v.peer)
	if v.passed > 0 {
		text += " (" + render.Plural(v.passed, "check") + " passed"
		if v.skipped > 0 {
			text += fmt.Sprintf(", %d skipped", v.skipped)
		}
		if v.failed > 0 {
			text += fmt.Sprintf(", %d failed", v.failed)
		}
		text += ")"
	}
	v.p.Printf("%s  %s  %s\n", v.elapsed(v.last.At), render.Pad(v.stage, render.CheckWidth), v.text(text))
}

// waiting prints a progress line on a terminal, which the next output overwrites.
func (v *phaseView) waiting(since time.Duration) {
	if !v.live {
		return
	}

	v.clearProgress()
	v.p.Printf("%s", v.waitingText(since))
	v.progress = true
}

func (v *phaseView) clearProgress() {
	if v.progress {
		v.p.Printf("\r\x1b[K")
		v.progress = false
	}
}
