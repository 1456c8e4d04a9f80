//go:build linux

package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.uber.org/zap"

	"causeway/internal/wait"
	"causeway/kvstore/etcd"
)

const (
	rosterTimeout = 5 * time.Second
	// rosterInterval is how often a member without a leader reads the roster.
	rosterInterval = 3 * time.Second
	// promotionInterval is how often a learner checks whether it is a voter.
	promotionInterval = 100 * time.Millisecond
)

var errSurvivor = errors.New("kvstore: most members are lost, so this one restarts to continue alone with its data")

func (c *Config) roster(ctx context.Context) (etcd.Roster, error) {
	ctx, cancel := context.WithTimeout(ctx, rosterTimeout)
	defer cancel()
	return c.Roster(ctx)
}

// followRoster makes the current roster the initial cluster of a member without
// data. It reports whether that has changed.
func (c *Config) followRoster(ctx context.Context, ec *embed.Config, s *survey) (changed bool, err error) {
	if c.Roster == nil {
		return false, nil
	}
	r, err := c.roster(ctx)
	switch {
	case err != nil:
		return false, fmt.Errorf("the list of members is unavailable: %w", err)
	case r.Members[c.Name] == "":
		return false, fmt.Errorf("%s is not on the list of members", c.Name)
	}
	changed = !maps.Equal(r.Members, c.Members.Initial) || r.Token != c.Members.Token
	c.Members.Initial = r.Members
	c.Members.Token = r.Token
	ec.InitialCluster = c.Members.initialCluster()
	ec.InitialClusterToken = r.Token
	return changed, s.setInitial(ec)
}

// isSurvivor reports whether the roster tells this member to continue alone. An
// unavailable roster must not keep a member from starting.
func (c *Config) isSurvivor(ctx context.Context) bool {
	if c.Roster == nil {
		return false
	}
	r, err := c.roster(ctx)
	return err == nil && r.Survivor == c.Name
}

// watchRoster stops the server with errSurvivor if it has to continue alone, which
// etcd can only do at startup.
func (c *Config) watchRoster(ctx context.Context, server *etcdserver.EtcdServer, stop func(error)) {
	for wait.Sleep(ctx, rosterInterval) {
		if server.Leader() == 0 && len(server.Cluster().Members()) > 1 && c.isSurvivor(ctx) {
			stop(errSurvivor)
		}
	}
}

// awaitPromotion returns true once the server is a voter. A learner rejects
// clients' requests.
func awaitPromotion(ctx context.Context, server *etcdserver.EtcdServer, log *zap.Logger) bool {
	for logged := false; ; logged = true {
		if m := server.Cluster().Member(server.MemberID()); m != nil && !m.IsLearner {
			return true
		}
		if !logged {
			log.Warn("this member is a learner: waiting for the controller to promote it")
		}
		select {
		case <-ctx.Done():
			return false
		case <-server.StopNotify():
			return false
		case <-time.After(promotionInterval):
		}
	}
}
