package agent

import (
	"context"
	"errors"
)

// probeRepliesPart reads the replies to the datapath probes of all parts.
type probeRepliesPart struct {
	noClose
	probes    *probesPart
	gossip    *gossipPart
	pathCheck *pathCheckPart
}

func (p *probeRepliesPart) Start(_ context.Context, r *runner) error {
	r.Go(p.dispatchReplies)
	return nil
}

// dispatchReplies dispatches echo replies to their senders.
func (p *probeRepliesPart) dispatchReplies(ctx context.Context) error {
	stop := context.AfterFunc(ctx, p.probes.closeEcho)
	defer stop()
	for answer := range p.probes.echo.Answers() {
		if p.probes.links.Answered(answer) || p.pathCheck.checker.Answered(answer.Node, answer.Nonce, answer.At) {
			continue
		}
		p.gossip.member.Answered(answer.Node, answer.Nonce, answer.At)
	}
	if ctx.Err() == nil {
		return errors.New("can no longer read datapath probe replies")
	}
	return nil
}
