package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"time"
)

// CreateToken creates a single-use token with which another cluster can join
// this one.
func (c *Client) CreateToken(ctx context.Context, req TokenRequest) (*Token, error) {
	out := new(Token)
	return out, c.send(ctx, http.MethodPost, PathTokens, req, out)
}

// Tokens lists the issued tokens, without their secret text.
func (c *Client) Tokens(ctx context.Context) ([]TokenInfo, error) {
	return get[[]TokenInfo](ctx, c, PathTokens)
}

// DeleteToken revokes a token. The error matches [ErrNotFound] if the token does
// not exist.
func (c *Client) DeleteToken(ctx context.Context, id string) error {
	return c.do(ctx, http.MethodDelete, namedPath(PathTokens, id), "", nil, nil)
}

// Connect joins the cluster that issued the token and yields progress events.
// The last event has StageDone or a non-empty Error. An error in its place means
// that the agent was unreachable or the connection was lost. If ctx is done or
// the caller stops iterating, the agent rolls back.
//
// If the cluster needs a new ID first (StageRenumber), the agent restarts.
// Connect waits for it and continues with the same token.
func (c *Client) Connect(ctx context.Context, req ConnectRequest) iter.Seq2[ConnectEvent, error] {
	return func(yield func(ConnectEvent, error) bool) {
		for renumbered := (time.Time{}); ; {
			restarting := time.Time{}
			for event, err := range stream[ConnectEvent](ctx, c, PathConnect, req) {
				if err != nil && !restarting.IsZero() && ctx.Err() == nil {
					break // the agent is restarting, as announced
				}
				if err == nil && event.Stage == StageRenumber && event.Error == "" {
					restarting = time.Now()
				}
				last := err == nil && (event.Stage == StageDone || event.Error != "")
				if !yield(event, err) || last || err != nil {
					return
				}
			}
			if restarting.IsZero() || !renumbered.IsZero() {
				yield(ConnectEvent{}, fmt.Errorf(
					"the agent at %s stopped in the middle of connecting: check clustermesh peers, then connect again",
					c.socket))
				return
			}
			if err := c.awaitRestart(ctx, restarting); err != nil {
				yield(ConnectEvent{}, err)
				return
			}
			renumbered = restarting
		}
	}
}

// The timeout and polling interval for a restarting agent.
const (
	restartTimeout      = 20 * time.Second
	restartPollInterval = 50 * time.Millisecond
)

// awaitRestart waits until the agent has restarted after the given time and has
// synced with its etcd.
func (c *Client) awaitRestart(ctx context.Context, after time.Time) error {
	ctx, cancel := context.WithTimeoutCause(ctx, restartTimeout, fmt.Errorf(
		"the agent at %s was restarting with a new cluster ID and was not ready within %s: "+
			"check its log, then connect again",
		c.socket, restartTimeout))
	defer cancel()
	for {
		status, err := c.Status(ctx)
		if err == nil && status.Started.After(after) && len(status.Stores) > 0 && status.Stores[0].Synced {
			return nil
		}
		select {
		case <-time.After(restartPollInterval):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Peers lists current and former peers.
func (c *Client) Peers(ctx context.Context) ([]Peer, error) { return get[[]Peer](ctx, c, PathPeers) }

// WatchPeers yields all peers immediately and after every change.
func (c *Client) WatchPeers(ctx context.Context) iter.Seq2[[]Peer, error] {
	return watch[[]Peer](ctx, c, PathPeers)
}

// Disconnect disconnects a peer. An unknown peer is not an error; see
// DisconnectResult. If force is set, the peer is not notified.
func (c *Client) Disconnect(ctx context.Context, name string, force bool) (*DisconnectResult, error) {
	path := namedPath(PathPeers, name)
	if force {
		path += "?force=true"
	}
	out := new(DisconnectResult)
	return out, c.do(ctx, http.MethodDelete, path, "", nil, out)
}

// Certs lists the certificates that the node uses.
func (c *Client) Certs(ctx context.Context) ([]Cert, error) { return get[[]Cert](ctx, c, PathCerts) }

// RotateCerts renews certificates immediately and returns the updated list. It
// waits for each peer to sign a certificate, so ctx should have a deadline.
func (c *Client) RotateCerts(ctx context.Context, req CertsRequest) ([]Cert, error) {
	body, err := json.Marshal(req)
	if err != nil {
		return nil, fmt.Errorf("encoding the request for %s: %w", PathCerts, err)
	}
	resp, err := c.openWith(ctx, c.slowHTTP, http.MethodPost, PathCerts, "application/json", body)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var certs []Cert
	if err := json.NewDecoder(resp.Body).Decode(&certs); err != nil {
		return nil, c.truncatedError(ctx, err, "renewing certificates")
	}
	return certs, nil
}

// XDSCertificate requests a certificate for an xDS client.
func (c *Client) XDSCertificate(ctx context.Context, req XDSCertificateRequest) (*XDSCertificate, error) {
	return c.clientCertificate(ctx, PathXDSCert, req)
}

// HubbleCertificate requests a certificate for a client of Hubble's API.
func (c *Client) HubbleCertificate(ctx context.Context, req XDSCertificateRequest) (*XDSCertificate, error) {
	return c.clientCertificate(ctx, PathHubbleCert, req)
}

func (c *Client) clientCertificate(
	ctx context.Context, path string, req XDSCertificateRequest,
) (*XDSCertificate, error) {
	body, err := json.Marshal(req)
	if err != nil {
		return nil, fmt.Errorf("encoding the request for %s: %w", path, err)
	}
	out := new(XDSCertificate)
	return out, c.do(ctx, http.MethodPost, path, "application/json", body, out)
}

// Troubleshoot checks the connection to one peer or to all peers. It yields each
// check as it completes, and a verdict after each peer's last check. It stops
// after the last verdict or after yielding an error.
func (c *Client) Troubleshoot(ctx context.Context, req TroubleshootRequest) iter.Seq2[TroubleshootEvent, error] {
	return stream[TroubleshootEvent](ctx, c, PathTroubleshoot, req)
}

// Bundle writes a gzipped tar archive for bug reports to w. On error, w may hold
// a partial archive.
func (c *Client) Bundle(ctx context.Context, w io.Writer) error {
	return c.BundleWithProfile(ctx, w, DefaultCPUProfile)
}

// Durations of a bundle's CPU profile.
const (
	DefaultCPUProfile = 2 * time.Second
	MaxCPUProfile     = time.Minute
)

// BundleWithProfile is Bundle with a CPU profile of the given duration, or none
// if that is 0.
func (c *Client) BundleWithProfile(ctx context.Context, w io.Writer, cpu time.Duration) error {
	path := PathBundle
	if cpu != DefaultCPUProfile {
		path += "?cpuProfile=" + url.QueryEscape(cpu.String())
	}
	resp, err := c.openWith(ctx, c.slowHTTP, http.MethodGet, path, "", nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	from := &errorReader{Reader: resp.Body}
	if _, err := io.Copy(w, from); err != nil && from.err != nil {
		return c.truncatedError(ctx, err, "sending the bundle")
	} else if err != nil {
		return fmt.Errorf("writing the bundle: %w", err)
	}
	return nil
}

// errorReader records a reader's error, to distinguish it from the writer's.
type errorReader struct {
	io.Reader
	err error
}

func (f *errorReader) Read(p []byte) (int, error) {
	n, err := f.Reader.Read(p)
	if err != nil && err != io.EOF {
		f.err = err
	}
	return n, err
}

// namedPath returns the path of an object that has no namespace.
func namedPath(collection, name string) string { return collection + "/" + url.PathEscape(name) }

// stream posts in, and yields each document of the response. Unlike a watch,
// the response ends by itself.
func stream[T any](ctx context.Context, c *Client, path string, in any) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		body, err := json.Marshal(in)
		if err != nil {
			yield(zero, fmt.Errorf("encoding the request for %s: %w", path, err))
			return
		}
		resp, err := c.openWith(ctx, c.slowHTTP, http.MethodPost, path, "application/json", body)
		if err != nil {
			yield(zero, err)
			return
		}
		defer resp.Body.Close()
		for lines := json.NewDecoder(resp.Body); ; {
			var doc T
			switch err := lines.Decode(&doc); {
			case errors.Is(err, io.EOF):
				return
			case err != nil:
				yield(zero, c.truncatedError(ctx, err, "answering"))
				return
			}
			if !yield(doc, nil) {
				return
			}
		}
	}
}

// truncatedError explains why a response was truncated.
func (c *Client) truncatedError(ctx context.Context, err error, doing string) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case isConnClosed(err):
		return fmt.Errorf("the agent at %s stopped while %s: try again", c.socket, doing)
	}
	return fmt.Errorf("reading from the agent at %s: %w", c.socket, err)
}
