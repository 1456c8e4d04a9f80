package inspectcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/version"
	"causeway/observe/api"
)

// statusPollInterval is the polling interval of status --wait.
const statusPollInterval = 250 * time.Millisecond

// waitHealthy polls until the status is healthy and all peers are connected, and
// returns the last status. A timeout is not an error here: pendingProblems
// explains that status.
func waitHealthy(
	ctx context.Context, e *cli.Env, agent string, ask func(context.Context) (*api.Status, error), wait time.Duration,
) (*api.Status, error) {
	began := time.Now()
	bounded, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	var last *api.Status
	lastErr := fmt.Errorf("the agent at %s did not respond within %s", agent, render.Duration(wait))
	told := ""
	for {
		s, err := ask(bounded)
		if bounded.Err() != nil {
			break
		}
		last = s
		lastErr = err
		pending := ""
		switch {
		case isPermanent(err):
			return nil, err
		case err != nil:
			pending = err.Error()
		default:
			pending = strings.Join(pendingProblems(s), "; ")
			if pending == "" {
				return s, nil
			}
		}
		if e.TerminalErr && pending != told {
			told = pending
			fmt.Fprintf(e.Err, "%6.1fs  not healthy yet: %s\n", time.Since(began).Seconds(), render.Printable(pending))
		}
		select {
		case <-bounded.Done():
		case <-time.After(statusPollInterval):
		}
	}
	if ctx.Err() != nil {
		return nil, &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted while waiting")}
	}
	if lastErr != nil {
		return nil, lastErr
	}
	return last, nil
}

// isPermanent reports whether a retry would fail in the same way.
func isPermanent(err error) bool {
	var rejected *api.Error
	return errors.Is(err, version.ErrUnsupported) || errors.As(err, &rejected) || errors.Is(err, syscall.EACCES)
}

// pendingProblems describes the node's problems and its disconnected peers,
// except peers that have left.
func pendingProblems(s *api.Status) []string {
	var pending []string
	if !s.OK {
		pending = slices.Clone(s.Problems)
		if len(pending) == 0 {
			pending = []string{"the node has problems"}
		}
	}
	for _, p := range s.Peers {
		if p.State == render.PeerConnected || p.State == render.PeerLeft || reportsPeer(s, p.Name) {
			continue
		}
		text := fmt.Sprintf("peer %s is %s", p.Name, p.State)
		if len(p.Why) > 0 {
			text += ": " + p.Why[0]
		}
		pending = append(pending, text)
	}
	return pending
}
