//go:build linux

package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"

	"causeway/internal/wait"
	"causeway/kvstore/etcd"
	"causeway/kvstore/internal/protocol"
)

const (
	// rejoinInterval separates two surveys of the other members.
	rejoinInterval = 500 * time.Millisecond
	// rejoinLogInterval limits how often a waiting member logs the reason.
	rejoinLogInterval = 5 * time.Second
)

func (c *Config) hasData() bool { return wal.Exist(filepath.Join(c.DataDir, "member", "wal")) }

// rejoin blocks until a member without data can start safely, and configures
// ec for that start. It writes nothing while it waits.
//
// Raft relies on a member remembering its votes and acknowledgements, so one
// that lost its data must never reuse its ID. An unreachable member may hold
// data, so silence proves nothing. That leaves two safe starts: bootstrap when
// every other member reports that it is unused too, or join under a new ID that
// a quorum has committed.
func (c *Config) rejoin(ctx context.Context, ec *embed.Config, s *survey, log *zap.Logger) error {
	if _, err := s.members(ctx, s.self); err == nil {
		return fmt.Errorf("kvstore: %s is empty, and member %s is already running at %s: "+
			"stop it, or set --data-dir to its directory", c.DataDir, c.Name, s.self)
	}
	stop, err := s.announceEmpty(ec)
	if err != nil {
		return err
	}
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, membersStartTimeout)
	defer cancel()

	a := admission{cfg: c, survey: s}
	var reason, logged string
	var loggedAt time.Time
	for pause := time.Duration(0); wait.Sleep(ctx, pause); pause = rejoinInterval {
		d, err := a.next(ctx, ec)
		if err != nil {
			return err
		}
		if d.start {
			if d.join != nil {
				log.Warn("this member has no data: joining as a new member to copy it from the others",
					zap.String("data-dir", c.DataDir))
				ec.ClusterState, ec.InitialCluster = embed.ClusterStateFlagExisting, c.initialCluster(s.self, d.join)
			}
			// A database without its WAL must not be taken for the new member's.
			if err := os.RemoveAll(filepath.Join(c.DataDir, "member")); err != nil {
				return fmt.Errorf("kvstore: remove leftover data: %w", err)
			}
			return nil
		}
		if d.reason == "" || ctx.Err() != nil {
			continue
		}
		reason = d.reason
		if reason != logged && time.Since(loggedAt) > rejoinLogInterval {
			logged = reason
			loggedAt = time.Now()
			log.Warn("this member has no data: "+
				"waiting until a quorum with data admits it, or all members are running and empty",
				zap.String("reason", reason))
		}
	}
	return fmt.Errorf("kvstore: member %s has no data and could not join within %s: %s; "+
		"start all members and open their peer ports; "+
		"if most members lost their data, empty the data directories of all, and agents will republish their state",
		c.Name, membersStartTimeout, reason)
}

// admission is the state of an empty member between surveys.
type admission struct {
	cfg       *Config
	survey    *survey
	allUnused bool     // in the previous survey
	added     types.ID // by this process, so it has never been used
}

// A decision is to start etcd or to wait.
type decision struct {
	start  bool
	join   []*membership.Member // nil to bootstrap
	reason string               // for waiting
}

// next surveys the members on the current roster.
func (a *admission) next(ctx context.Context, ec *embed.Config) (decision, error) {
	changed, err := a.cfg.followRoster(ctx, ec, a.survey)
	if changed || err != nil {
		a.allUnused = false
	}
	if err != nil {
		return decision{reason: err.Error()}, nil
	}
	return a.decide(ctx, a.survey.others(ctx))
}

func (a *admission) decide(ctx context.Context, views []surveyResult) (decision, error) {
	// The responses of one survey are not simultaneous, so a second confirms it.
	confirmed := a.allUnused
	a.allUnused = !slices.ContainsFunc(views, func(v surveyResult) bool { return !v.unused })
	if a.allUnused {
		return decision{start: confirmed}, nil
	}
	var states []string
	for _, v := range views {
		states = append(states, v.String())
	}
	wait := decision{reason: strings.Join(states, ", ")}
	running := slices.DeleteFunc(slices.Clone(views), func(v surveyResult) bool { return v.members == nil || v.unused })
	if len(running) == 0 {
		return wait, nil
	}
	id := a.added
	if a.cfg.Root == nil {
		var err error
		if id, err = a.addedManually(running); err != nil {
			return wait, err
		}
	}
	// etcd takes its ID from whichever member responds first, so all must agree.
	agree := 0
	for _, v := range running {
		if m := v.at(a.survey.self); m != nil && m.ID == id {
			agree++
		}
	}
	if members := running[0].members; agree == len(running) && agree > (len(members)-1)/2 {
		return decision{start: true, join: members}, nil
	}
	if agree > 0 || a.cfg.Root == nil {
		return wait, nil
	}
	var err error
	if a.added, err = a.replace(ctx, running); err == nil {
		return decision{}, nil
	}
	if errors.Is(err, context.DeadlineExceeded) {
		wait.reason += ": no quorum responds"
	} else {
		wait.reason += ": " + protocol.PlainCause(err, protocol.RejoinTimeout)
	}
	return wait, nil
}

// addedManually returns the unused ID that the running members hold for this
// one, which lacks the credentials to change the membership itself.
func (a *admission) addedManually(running []surveyResult) (id types.ID, err error) {
	c := a.cfg
	self := a.survey.self
	add := fmt.Sprintf("add it with etcdctl member add %s --peer-urls=%s, and start it again", c.Name, self)
	for _, v := range running {
		m := v.at(self)
		if m == nil {
			continue
		}
		if hasServed(m) {
			return 0, fmt.Errorf("kvstore: the data of member %s is missing from %s, but it is still registered: "+
				"remove it with etcdctl member remove %s, %s", c.Name, c.DataDir, m.ID, add)
		}
		id = m.ID
	}
	if id == 0 {
		return 0, fmt.Errorf("kvstore: the member %s was removed: %s", c.Name, add)
	}
	return id, nil
}

// replace asks the running members for a new ID in place of this member's.
func (a *admission) replace(ctx context.Context, running []surveyResult) (types.ID, error) {
	var endpoints []string
	for _, v := range running {
		if m := v.at(v.url); m != nil && !m.IsLearner {
			endpoints = append(endpoints, m.ClientURLs...)
		}
	}
	if len(endpoints) == 0 {
		return 0, errors.New("no member serves clients yet")
	}
	cfg, err := a.cfg.Root(endpoints)
	if err != nil {
		return 0, err
	}
	if err := cfg.Complete(); err != nil {
		return 0, err
	}
	client, err := etcd.NewClient(cfg)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	return etcd.ReplaceMember(ctx, client, a.survey.self, a.cfg.Roster != nil)
}

// replaced explains why etcd stopped if it was started on the data of a member
// that has since been replaced. Otherwise it returns nil.
func (c *Config) replaced(ctx context.Context, s *survey, id types.ID) error {
	if s == nil {
		return nil
	}
	for _, v := range s.others(ctx) {
		if m := v.at(s.self); v.members != nil && (m == nil || m.ID != id) {
			if c.Roster != nil {
				return fmt.Errorf("kvstore: the member %s was removed: the controller replaces or deletes it", c.Name)
			}
			return fmt.Errorf("kvstore: the member %s was replaced while its data in %s was unavailable: "+
				"empty the directory and start it again to copy the data from the other members", c.Name, c.DataDir)
		}
	}
	return nil
}

// initialCluster formats the current members for a joining member's
// --initial-cluster. A member that has never run has no name, and is listed by its
// ID.
func (c *Config) initialCluster(address string, all []*membership.Member) string {
	var list []string
	for _, m := range all {
		name := m.Name
		switch {
		case slices.Contains(m.PeerURLs, address):
			name = c.Name
		case name == "":
			name = m.ID.String()
		}
		for _, url := range m.PeerURLs {
			list = append(list, name+"="+url)
		}
	}
	return strings.Join(list, ",")
}
