package agent

import (
	"context"
	"errors"

	"causeway/agent/internal/links"
	"causeway/agent/internal/pathcheck"
	"causeway/clustermesh/gossip"
	"causeway/datapath"
)

// probeRepliesPart reads the replies to the datapath probes of all parts.
type probeRepliesPart struct {
	noClose
	echo      *datapath.Echo
	closeEcho func()
	links     *links.Links
	gossip    *gossip.Gossip
	pathCheck *pathcheck.Checker
}

func (p *probeRepliesPart) Start(_ context.Context, r *runner) error {
	r.Go(p.dispatchReplies)
	return nil
}

// dispatchReplies dispatches echo replies to their senders.
func (p *probeRepliesPart) dispatchReplies(ctx context.Context) error {
	stop := context.AfterFunc(ctx, p.closeEcho)
	defer stop()
	for answer := range p.echo.Answers() {
		if p.links.Answered(answer) || p.pathCheck.Answered(answer.Node, answer.Nonce, answer.At) {
			continue
		}
		p.gossip.Answered(answer.Node, answer.Nonce, answer.At)
	}
	if ctx.Err() == nil {
		return errors.New("can no longer read datapath probe replies")
	}
	return nil
}
