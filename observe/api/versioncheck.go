package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"

	"causeway/internal/version"
)

// versionHeader has the server's version in each response. 0.6.0 does not send it, and has
// its version only in its status.
const versionHeader = "Causeway-Version"

// SetVersion adds this program's version to a response.
func SetVersion(w http.ResponseWriter) { w.Header().Set(versionHeader, version.Current()) }

// RequireSupported makes c's requests fail with [version.ErrUnsupported] if the agent is too
// old, and returns c. Call it before the first request.
//
// That costs at most one request for the status in c's lifetime. It is needed only if the first
// request changes something, or if the agent does not send its version.
func (c *Client) RequireSupported() *Client {
	supported := new(sync.Map)
	c.WrapTransport(func(next http.RoundTripper) http.RoundTripper {
		return &versionCheck{next: next, where: c.socket, supported: supported}
	})
	return c
}

type anyVersionKey struct{}

// WithAnyVersion returns a context whose requests are exempt from [Client.RequireSupported].
func WithAnyVersion(ctx context.Context) context.Context {
	return context.WithValue(ctx, anyVersionKey{}, true)
}

// versionCheck is the transport of [Client.RequireSupported].
type versionCheck struct {
	next  http.RoundTripper
	where string
	// supported has a key for each agent that has passed: the prefix of its paths.
	supported *sync.Map
}

func (v *versionCheck) CloseIdleConnections() {
	(&http.Client{Transport: v.next}).CloseIdleConnections()
}

func (v *versionCheck) RoundTrip(r *http.Request) (*http.Response, error) {
	prefix := relayPrefix(r.URL.Path)
	_, passed := v.supported.Load(prefix)
	if passed || r.Context().Value(anyVersionKey{}) != nil {
		return v.next.RoundTrip(r)
	}

	// An old agent must not get a change.
	if r.Method != http.MethodGet {
		if err := v.askStatus(r, prefix); err != nil {
			if r.Body != nil {
				r.Body.Close()
			}
			return nil, err
		}
		return v.next.RoundTrip(r)
	}
	return v.read(r, prefix)
}

// read sends a request that changes nothing, and withholds the response of an old agent.
func (v *versionCheck) read(r *http.Request, prefix string) (*http.Response, error) {
	resp, err := v.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}

	if err := v.judgeResponse(r, resp, prefix); err != nil {
		resp.Body.Close()
		return nil, err
	}
	return resp, nil
}

func (v *versionCheck) judgeResponse(r *http.Request, resp *http.Response, prefix string) error {
	// A relayed response has the relay's header.
	if announced := resp.Header.Get(versionHeader); announced != "" && prefix == "" {
		return v.judge(prefix, announced)
	}

	isStatus := r.URL.Path == prefix+PathStatus && !r.URL.Query().Has("watch")
	if !isStatus && resp.Header.Get("Content-Type") != "application/json" {
		return v.askStatus(r, prefix) // It may be a stream.
	}

	// Reading to the end frees the connection for the next request. Through Kubernetes, a
	// second connection takes several round trips, and may lead to another agent.
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	resp.Body.Close()
	resp.Body = io.NopCloser(bytes.NewReader(body))

	switch {
	case !isStatus:
		return v.askStatus(r, prefix)
	case resp.StatusCode == http.StatusOK:
		return v.judgeStatus(prefix, body)
	case resp.StatusCode == http.StatusNotFound:
		v.supported.Store(prefix, true) // Only the CA holder has no status.
	}
	return nil
}

// askStatus checks the agent that r is for. It also passes what has no status to give, such as
// the stand-in for an agent that is starting, whose response to r says why.
func (v *versionCheck) askStatus(r *http.Request, prefix string) error {
	status, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "http://agent"+prefix+PathStatus, nil)
	if err != nil {
		return err
	}
	resp, err := v.read(status, prefix)
	if err != nil {
		return err
	}
	_, _ = io.Copy(io.Discard, resp.Body) // The connection is then used again.
	return resp.Body.Close()
}

func (v *versionCheck) judgeStatus(prefix string, body []byte) error {
	var status struct {
		Version string `json:"version"`
	}
	if err := json.Unmarshal(body, &status); err != nil {
		return fmt.Errorf("read its version: %w", err)
	}
	return v.judge(prefix, status.Version)
}

// judge remembers only a success, so that a client works again after the agent's upgrade.
func (v *versionCheck) judge(prefix, runs string) error {
	subject := "the agent at " + v.where
	if prefix != "" {
		subject = "the agent of node " + strings.TrimPrefix(prefix, PathAtNode+"/")
	}
	if err := version.Check(subject, runs); err != nil {
		return err
	}
	v.supported.Store(prefix, true)
	return nil
}

// relayPrefix returns the prefix that [Client.AtNode] has given a path, if any.
func relayPrefix(path string) string {
	rest, relayed := strings.CutPrefix(path, PathAtNode+"/")
	if !relayed {
		return ""
	}
	node, _, _ := strings.Cut(rest, "/")
	return PathAtNode + "/" + node
}
