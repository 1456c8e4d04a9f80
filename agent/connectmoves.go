package agent

import (
	"context"
	"log/slog"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
)

// rttInterval is how often the datapath gets the RTTs that probes have measured. Those of
// gossip are in a table, and reach it at once.
const rttInterval = 10 * time.Second

// connectMovesPart serves the programs that move a pod's failed SYN to another backend. It
// tells them how long a peer may take to answer, and names the Services in their counts.
//
// The client gets a refusal only if no backend is left, 16 in a row have refused, or the others
// stay silent for four timeouts. A silent SYN moves with each retransmission, preferably to another
// node, and the first backend to answer wins. The first timeout is 125 ms, or 250 ms, 500 ms or 1 s
// at an RTT above 87, 191 or 400 ms. The socket gets more retransmissions, so that connect gives up
// no sooner than usual. A SYN leaves a preferred cluster or zone after four refusals or two silent
// nodes there.
type connectMovesPart struct {
	noClose
	log        *slog.Logger
	tables     *table.Tables
	bpf        *datapath.Datapath
	roundTrips func() map[string]time.Duration
}

func (p *connectMovesPart) Start(_ context.Context, r *runner) error {
	r.api.AddReadings(func(readings *sections.Readings) (err error) {
		readings.Moves, err = p.countByService()
		return err
	})

	follow := table.NewFollow(p.tables,
		table.Each(p.tables.Peers, func(statedb.ReadTxn, table.Peer, bool) error { return nil }),
		table.Each(p.tables.Reaches, func(statedb.ReadTxn, identity.Reach, bool) error { return nil }))
	r.Go(func(ctx context.Context) error { return follow.Run(ctx, p.writeRTTs) })
	return nil
}

// writeRTTs leaves the last RTT of a peer that has none now.
func (p *connectMovesPart) writeRTTs(read statedb.ReadTxn) (again time.Time, err error) {
	rtts := p.roundTrips()
	for peer := range p.tables.Peers.Objects(read) {
		again = time.Now().Add(rttInterval)
		rtt, known := rtts[peer.Name]
		if !known {
			continue
		}
		if err := p.bpf.SetRTT(peer.ID, rtt); err != nil {
			p.log.Warn("failed to give the datapath a peer's RTT; will retry", "peer", peer.Name, "error", err)
		}
	}
	return again, nil
}

func (p *connectMovesPart) countByService() (map[lb.Name]datapath.ConnectMoves, error) {
	byFrontend, err := p.bpf.ListConnectMoves()
	frontends := p.tables.Frontends
	read := p.tables.DB.ReadTxn()

	byService := map[lb.Name]datapath.ConnectMoves{}
	for key, moves := range byFrontend {
		row, _, found := frontends.Get(read, frontends.ByKey(key.String()))
		if !found {
			key.Redirect = true
			row, _, found = frontends.Get(read, frontends.ByKey(key.String()))
		}
		if !found {
			continue
		}

		sum := byService[row.Object.ServicePort.Service]
		sum.Refused += moves.Refused
		sum.Silent += moves.Silent
		byService[row.Object.ServicePort.Service] = sum
	}
	return byService, err
}
