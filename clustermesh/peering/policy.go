package peering

import (
	"context"

	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait/rtt"
)

// Policy forwards a peer's network policy query to Config.AnswerPolicy.
func (v *server) Policy(ctx context.Context, req *rpc.PolicyMessage) (*rpc.PolicyMessage, error) {
	p, err := v.caller(ctx)
	if err != nil {
		return nil, err
	}
	answer, err := v.AnswerPolicy(ctx, p.Name(), req.GetJson())
	return &rpc.PolicyMessage{Json: answer}, err
}

// AskPolicy sends a network policy query to a peer.
func (s *Service) AskPolicy(ctx context.Context, peer records.Peer, question []byte) (answer []byte, err error) {
	ctx, cancel := s.network.WithTimeout(ctx, peer.Name(), requestTimeout, rtt.Request)
	defer cancel()
	err = s.client.RequestNode(ctx, peer, func(l *rpc.Link) error {
		m, err := l.Policy(ctx, &rpc.PolicyMessage{Json: question})
		answer = m.GetJson()
		return err
	})
	return answer, err
}
