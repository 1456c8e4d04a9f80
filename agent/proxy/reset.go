package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"causeway/lb/l7/state"
)

// Reset has the active and the draining proxies reset their connections to dead
// nodes. It adds the number of connections to counts, which is as long as outages.
func (p *Proxies) Reset(ctx context.Context, outages []state.Outage, counts []int) error {
	request, err := json.Marshal(outages)
	if err != nil {
		return err
	}
	var errs []error
	for _, proc := range p.snapshot().all() {
		got, err := proc.admin.reset(ctx, request)
		if err != nil && !proc.hasExited() {
			errs = append(errs, err)
		}
		for i := range min(len(got), len(counts)) {
			counts[i] += max(got[i], 0)
		}
	}
	return errors.Join(errs...)
}

func (a adminClient) reset(ctx context.Context, request []byte) (counts []int, err error) {
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	body, err := a.send(ctx, http.MethodPost, state.ResetPath, bytes.NewReader(request))
	if err != nil {
		return nil, err
	}
	defer body.Close()
	// A number is shorter than the outage that it is for.
	if err := json.NewDecoder(io.LimitReader(body, int64(len(request)))).Decode(&counts); err != nil {
		return nil, fmt.Errorf("read the response from the proxy at %s to %s: %w", a.socket, state.ResetPath, err)
	}
	return counts, nil
}
