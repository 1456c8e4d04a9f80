package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"causeway/lb"
	"causeway/lb/l7/state"
)

// Reset has the active and the draining proxies reset their connections to dead
// nodes. It adds the number of connections to counts, which is as long as outages.
func (p *Proxies) Reset(ctx context.Context, outages []state.Outage, counts []int) error {
	return p.resetAll(ctx, state.ResetPath, outages, func(got []int) {
		for i := range min(len(got), len(counts)) {
			counts[i] += max(got[i], 0)
		}
	})
}

// FailBack has them reset their connections to standbys, and returns the number. behind
// has the ports for which a proxy does not select the cluster yet.
func (p *Proxies) FailBack(ctx context.Context, failbacks []state.Failback) (count int, behind []lb.PortKey, err error) {
	err = p.resetAll(ctx, state.FailbackPath, failbacks, func(got []int) {
		for i := range min(len(got), len(failbacks)) {
			count += max(got[i], 0)
			if got[i] == state.NotSelected {
				behind = append(behind, failbacks[i].Port)
			}
		}
	})
	return count, behind, err
}

// resetAll posts a list to each proxy, and passes the responses to add.
func (p *Proxies) resetAll(ctx context.Context, path string, causes any, add func(counts []int)) error {
	request, err := json.Marshal(causes)
	if err != nil {
		return err
	}

	var errs []error
	for _, proc := range p.snapshot().all() {
		got, err := proc.admin.reset(ctx, path, request)
		if err != nil && !proc.hasExited() {
			errs = append(errs, err)
		}
		add(got)
	}
	return errors.Join(errs...)
}

func (a adminClient) reset(ctx context.Context, path string, request []byte) (counts []int, err error) {
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	body, err := a.send(ctx, http.MethodPost, path, bytes.NewReader(request))
	if err != nil {
		return nil, err
	}
	defer body.Close()
	// A number is shorter than the entry that it is for.
	if err := json.NewDecoder(io.LimitReader(body, int64(len(request)))).Decode(&counts); err != nil {
		return nil, fmt.Errorf("read the response from the proxy at %s to %s: %w", a.socket, path, err)
	}
	return counts, nil
}
