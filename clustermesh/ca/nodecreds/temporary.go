package nodecreds

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// This file has the members that join with a group token, and are removed when they are down.

// The limits of Temporary.Seconds.
const minRemoveAfter, defaultRemoveAfter, maxRemoveAfter = 10, 5 * 60, 7 * 24 * 3600

const (
	probeEvery = 3 * time.Second
	// nameHeldFor is how long a member must have been down before a newcomer may take its name.
	// It outlasts a restart of the agent.
	nameHeldFor = 30 * time.Second
	// temporaryGroup begins an organization in a member's certificate. The terms are kept there
	// so that they survive the member's removal, and a loss of etcd's data.
	temporaryGroup = "temporary:"
)

// Temporary has the terms of a node that has joined with a group token.
type Temporary struct {
	Token string `json:"token"`
	// Seconds is how long the node may be down.
	Seconds int `json:"seconds"`
}

func (t Temporary) applies() bool { return t.Seconds > 0 }

func (t Temporary) groups() []string {
	if !t.applies() {
		return nil
	}
	return []string{fmt.Sprintf("%s%d:%s", temporaryGroup, t.Seconds, t.Token)}
}

func temporaryOf(cert *x509.Certificate) (t Temporary) {
	for _, group := range cert.Subject.Organization {
		if terms, ok := strings.CutPrefix(group, temporaryGroup); ok {
			seconds, token, _ := strings.Cut(terms, ":")
			t.Seconds, _ = strconv.Atoi(seconds) // The CA has written it.
			t.Token = token
		}
	}
	return t
}

// isRunning reports whether a node's agent responds at the address that it has published.
func (s *Service) isRunning(ctx context.Context, node string) (n identity.Node, running bool, err error) {
	entry, err := s.Store.Get(ctx, identity.NodeKey(s.Cluster, node))
	if errors.Is(err, kvstore.ErrNotFound) {
		return n, false, nil
	}
	if err != nil {
		return n, false, err
	}

	n, err = identity.DecodeNode(entry.Key, entry.Value)
	return n, err == nil && s.Running != nil && s.Running(ctx, n), nil
}

// expireMembers removes the temporary members that stay down, until ctx ends.
func (s *Service) expireMembers(ctx context.Context) {
	for wait.Sleep(ctx, probeEvery) {
		if err := s.expireOnce(ctx); err != nil && ctx.Err() == nil {
			s.Log.Debug("failed to check the temporary members; will retry", "error", err)
		}
	}
}

func (s *Service) expireOnce(ctx context.Context) error {
	grants, err := readAll[Grant](ctx, s.Store, grantsPrefix)
	if err != nil {
		return err
	}
	grants = slices.DeleteFunc(grants, func(g Grant) bool { return !g.Temporary.applies() })

	// An error of etcd is no evidence against a member.
	down := make([]bool, len(grants))
	var probes sync.WaitGroup
	for i, g := range grants {
		probes.Go(func() {
			_, running, err := s.isRunning(ctx, g.Node)
			down[i] = err == nil && !running
		})
	}
	probes.Wait()
	if ctx.Err() != nil {
		return ctx.Err()
	}

	s.noteDown(grants, down)
	for _, g := range grants {
		if s.downFor(g) >= time.Duration(g.Temporary.Seconds)*time.Second {
			err = errors.Join(err, s.expire(ctx, g))
		}
	}
	return err
}

func (s *Service) noteDown(grants []Grant, down []bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	since := map[string]time.Time{}
	for i, g := range grants {
		if down[i] {
			since[g.User] = cmp.Or(s.downSince[g.User], s.Now())
		}
	}
	s.downSince = since
}

// downFor returns how long all probes of a temporary member have failed.
func (s *Service) downFor(g Grant) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	since, down := s.downSince[g.User]
	if !down {
		return 0
	}
	return s.Now().Sub(since)
}

// noteAlive restarts a member's time, because it has asked for a certificate.
func (s *Service) noteAlive(user string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.downSince, user)
}

// expire removes a member, unless a newcomer has taken its name meanwhile.
func (s *Service) expire(ctx context.Context, g Grant) error {
	s.allocating.Lock()
	defer s.allocating.Unlock()
	now, _, err := read[Grant](ctx, s.Store, grantsPrefix+g.Node)
	if err != nil || now.User != g.User {
		return err
	}

	s.Log.Info("removing a member that is down", "node", g.Node, "token", g.Temporary.Token)
	return s.remove(ctx, g.Node)
}

// vacate frees a name for the bearer of a group token, if it is that of a temporary member
// that is gone. The caller must hold allocating.
func (s *Service) vacate(ctx context.Context, node string) error {
	g, revision, err := read[Grant](ctx, s.Store, grantsPrefix+node)
	if err != nil {
		return err
	}
	_, running, err := s.isRunning(ctx, node)
	if err != nil || (revision == 0 && !running) {
		return err
	}

	gone := slices.Contains(g.Addresses, callerAddress(ctx)) || s.downFor(g) >= nameHeldFor
	if running || !g.Temporary.applies() || !gone {
		return denied("the group already has a member named %s, at %v: give this machine another host name, "+
			"or choose one with --name", node, g.Addresses)
	}
	return s.remove(ctx, node)
}
