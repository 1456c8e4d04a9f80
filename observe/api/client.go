package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"syscall"
	"time"

	"causeway/internal/version"
)

// ErrNoAgent means that the socket does not exist or has no listener.
var ErrNoAgent = errors.New("no agent is running")

// OptionalMarker returns the path of the file that an agent keeps next to its
// socket while the chained CNI plugin may start pods without it.
func OptionalMarker(socket string) string { return socket + ".optional" }

const (
	dialTimeout = 2 * time.Second
	// responseHeaderTimeout limits the wait for response headers. Adding an endpoint
	// waits for etcd and the kernel, so it is well above the agent's own
	// timeouts.
	responseHeaderTimeout = 30 * time.Second
	// maxErrorBody limits the bytes read from an error response.
	maxErrorBody = 64 << 10
)

// Client is a client for one node's agent. It is safe for concurrent use. Its
// only resources are idle connections, which Close releases.
//
// Methods return an *Error if the agent rejects the request, an error wrapping
// ErrNoAgent if there is no agent, or the context's error if the context is done
// first.
type Client struct {
	socket string
	prefix string // of every path
	// wholeCluster is set by ForCluster.
	wholeCluster bool
	// service is the argument of ForService.
	service string
	// dryRun is PathDryRun after DryRun.
	dryRun string

	http *http.Client
	// slowHTTP is like http without responseHeaderTimeout, for requests that wait for
	// other clusters. Only the caller's context limits them.
	slowHTTP *http.Client
}

// NewClient returns a client for the agent that listens on the unix socket. It
// does not connect yet.
func NewClient(socket string) *Client {
	dialer := net.Dialer{Timeout: dialTimeout}
	return NewDialingClient(socket, func(ctx context.Context) (net.Conn, error) {
		return dialer.DialContext(ctx, "unix", socket)
	})
}

// NewDialingClient returns a client that reaches a remote agent through dial.
// The where argument identifies the agent in messages.
func NewDialingClient(where string, dial func(context.Context) (net.Conn, error)) *Client {
	return &Client{socket: where, http: newHTTPClient(dial, responseHeaderTimeout), slowHTTP: newHTTPClient(dial, 0)}
}

// newHTTPClient returns an HTTP client that connects with dial, regardless of the
// address. timeout limits the wait for response headers; 0 means no limit.
func newHTTPClient(dial func(context.Context) (net.Conn, error), timeout time.Duration) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DialContext:           func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		ResponseHeaderTimeout: timeout,
		IdleConnTimeout:       10 * time.Second,
	}}
}

// Socket returns the agent's socket path, or the location passed to
// NewDialingClient.
func (c *Client) Socket() string { return c.socket }

// Close drops idle connections.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
	c.slowHTTP.CloseIdleConnections()
}

// Status returns the agent's status.
func (c *Client) Status(ctx context.Context) (*Status, error) {
	return get[*Status](ctx, c, c.scoped(PathStatus, url.Values{}))
}

// Nodes returns the known nodes of all clusters.
func (c *Client) Nodes(ctx context.Context) ([]Node, error) { return get[[]Node](ctx, c, PathNodes) }

// Endpoints returns the pods of this node.
func (c *Client) Endpoints(ctx context.Context) ([]Endpoint, error) {
	return get[[]Endpoint](ctx, c, PathEndpoints)
}

// Identities returns the identities of all clusters.
func (c *Client) Identities(ctx context.Context) ([]Identity, error) {
	return get[[]Identity](ctx, c, PathIdentities)
}

// Addresses returns the addresses of all clusters.
func (c *Client) Addresses(ctx context.Context) ([]Address, error) {
	return get[[]Address](ctx, c, PathAddresses)
}

// Services returns this node's view of the services, merged across clusters.
func (c *Client) Services(ctx context.Context) ([]Service, error) {
	return get[[]Service](ctx, c, c.scoped(PathServices, url.Values{}))
}

// BPFLB returns the frontends and backends that are in the kernel.
func (c *Client) BPFLB(ctx context.Context) ([]BPFFrontend, error) {
	return get[[]BPFFrontend](ctx, c, PathBPFLB)
}

// BPFAddresses returns the addresses that are in the kernel.
func (c *Client) BPFAddresses(ctx context.Context) ([]BPFAddress, error) {
	return get[[]BPFAddress](ctx, c, PathBPFAddr)
}

// BPFDrops returns the kernel's drop counters.
func (c *Client) BPFDrops(ctx context.Context) ([]BPFDrop, error) {
	return get[[]BPFDrop](ctx, c, PathBPFDrops)
}

// Members returns the node's view of gossip membership and liveness.
func (c *Client) Members(ctx context.Context) (*Members, error) {
	return get[*Members](ctx, c, PathMembers)
}

// Drain stops new connections to the node's backends across the mesh until
// Undrain is called. A drain persists across agent restarts.
func (c *Client) Drain(ctx context.Context) (*DrainResult, error) {
	out := new(DrainResult)
	return out, c.do(ctx, http.MethodPost, PathDrain, "", nil, out)
}

// DrainForShutdown drains the node until its agent restarts. It returns when the connections
// to the host's exposed servers have ended, or after about ten seconds.
func (c *Client) DrainForShutdown(ctx context.Context) (out ShutdownResult, err error) {
	err = c.postSlow(ctx, PathShutdown, nil, &out)
	return out, err
}

// AnnounceUninstall calls [PathUninstall]. It returns when the peers have had time to follow.
func (c *Client) AnnounceUninstall(ctx context.Context) error {
	return c.postSlow(ctx, PathUninstall, nil, &struct{}{})
}

// ShutdownResult is the response to DrainForShutdown.
type ShutdownResult struct {
	// Open counts the TCP connections that have not ended.
	Open int `json:"open"`
}

// Undrain returns the node's backends to service.
func (c *Client) Undrain(ctx context.Context) (*DrainResult, error) {
	out := new(DrainResult)
	return out, c.do(ctx, http.MethodDelete, PathDrain, "", nil, out)
}

// Keyring lists or changes the mesh's gossip keys and returns the resulting
// keyring.
func (c *Client) Keyring(ctx context.Context, req KeyringRequest) (*Keyring, error) {
	out := new(Keyring)
	if req.Action != "list" { // a change waits for all clusters
		return out, c.postSlow(ctx, PathKeyring, req, out)
	}
	return out, c.send(ctx, http.MethodPost, PathKeyring, req, out)
}

// WatchStatus yields the status immediately and after every change. Like all
// watches, it stops when ctx is done or after yielding an error.
func (c *Client) WatchStatus(ctx context.Context) iter.Seq2[*Status, error] {
	return watch[*Status](ctx, c, PathStatus)
}

// WatchMembers yields Members immediately and whenever a node or cluster changes
// state.
func (c *Client) WatchMembers(ctx context.Context) iter.Seq2[*Members, error] {
	return watch[*Members](ctx, c, PathMembers)
}

// WatchNodes yields all nodes immediately and after every change.
func (c *Client) WatchNodes(ctx context.Context) iter.Seq2[[]Node, error] {
	return watch[[]Node](ctx, c, PathNodes)
}

// WatchEndpoints yields all endpoints immediately and after every change.
func (c *Client) WatchEndpoints(ctx context.Context) iter.Seq2[[]Endpoint, error] {
	return watch[[]Endpoint](ctx, c, PathEndpoints)
}

// WatchIdentities yields all identities immediately and after every change.
func (c *Client) WatchIdentities(ctx context.Context) iter.Seq2[[]Identity, error] {
	return watch[[]Identity](ctx, c, PathIdentities)
}

// WatchAddresses yields all addresses immediately and after every change.
func (c *Client) WatchAddresses(ctx context.Context) iter.Seq2[[]Address, error] {
	return watch[[]Address](ctx, c, PathAddresses)
}

// WatchServices yields all services immediately and after every change.
func (c *Client) WatchServices(ctx context.Context) iter.Seq2[[]Service, error] {
	return watch[[]Service](ctx, c, PathServices)
}

// AddEndpoint connects a network namespace as a pod. It returns once the pod can
// send and receive on this node; other nodes learn of it after that.
func (c *Client) AddEndpoint(ctx context.Context, req EndpointRequest) (*Endpoint, error) {
	var e Endpoint
	if err := c.send(ctx, http.MethodPost, PathEndpoints, req, &e); err != nil {
		return nil, err
	}
	return &e, nil
}

// PatchEndpoint changes an endpoint's state.
func (c *Client) PatchEndpoint(ctx context.Context, namespace, name string, patch EndpointPatch) error {
	return c.send(ctx, http.MethodPatch, objectPath(PathEndpoints, namespace, name), patch, nil)
}

// DeleteEndpoint disconnects a pod without deleting its network namespace.
func (c *Client) DeleteEndpoint(ctx context.Context, namespace, name string) error {
	return c.do(ctx, http.MethodDelete, objectPath(PathEndpoints, namespace, name), "", nil, nil)
}

// CNI reports whether the agent is ready for the CNI plugin to add pods.
func (c *Client) CNI(ctx context.Context) (*CNI, error) { return get[*CNI](ctx, c, PathCNI) }

// DeleteSandbox is the CNI plugin's variant of DeleteEndpoint. It succeeds
// without effect if the pod does not exist or has a different sandbox.
func (c *Client) DeleteSandbox(ctx context.Context, namespace, name, sandbox string) error {
	return c.do(ctx, http.MethodDelete,
		objectPath(PathEndpoints, namespace, name)+"?"+url.Values{"sandbox": {sandbox}}.Encode(), "", nil, nil)
}

// ApplyServices declares the Services of a YAML stream of Kubernetes manifests in this
// node's cluster. Either all are declared or, with an *Error, none.
func (c *Client) ApplyServices(ctx context.Context, manifests []byte) ([]ServiceResult, error) {
	var results []ServiceResult
	err := c.do(ctx, http.MethodPost, PathServices+c.dryRun, "application/yaml", manifests, &results)
	return results, err
}

// DeleteServices removes the Services and ServiceExports of manifests, unless one is missing.
func (c *Client) DeleteServices(ctx context.Context, manifests []byte) ([]ServiceResult, error) {
	var results []ServiceResult
	err := c.do(ctx, http.MethodDelete, PathServices+c.dryRun, "application/yaml", manifests, &results)
	return results, err
}

// DeleteService removes the local cluster's declaration of a service.
func (c *Client) DeleteService(ctx context.Context, namespace, name string) error {
	return c.do(ctx, http.MethodDelete, objectPath(PathServices, namespace, name), "", nil, nil)
}

// objectPath returns the path of one object of a collection.
func objectPath(collection, namespace, name string) string {
	return collection + "/" + url.PathEscape(namespace) + "/" + url.PathEscape(name)
}

func get[T any](ctx context.Context, c *Client, path string) (T, error) {
	var out T
	err := c.do(ctx, http.MethodGet, path, "", nil, &out)
	return out, err
}

// send sends in as JSON, and decodes the response into out unless that is nil.
func (c *Client) send(ctx context.Context, method, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return fmt.Errorf("encoding the request for %s: %w", path, err)
	}
	return c.do(ctx, method, path, "application/json", body, out)
}

// watch yields each document of the stream at path.
func watch[T any](ctx context.Context, c *Client, path string) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		resp, err := c.open(ctx, http.MethodGet, c.scoped(path, url.Values{"watch": {"true"}}), "", nil)
		if err != nil {
			yield(zero, err)
			return
		}
		defer resp.Body.Close()
		for lines := json.NewDecoder(resp.Body); ; {
			var doc T
			if err := lines.Decode(&doc); err != nil {
				yield(zero, c.streamError(ctx, err))
				return
			}
			if !yield(doc, nil) {
				return
			}
		}
	}
}

// streamError explains why a watch ended.
func (c *Client) streamError(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case isConnClosed(err):
		return fmt.Errorf("the agent at %s closed the watch because it stopped or restarted: try again", c.socket)
	}
	return fmt.Errorf("reading from the agent at %s: %w", c.socket, err)
}

// isConnClosed reports whether the agent has closed the connection.
func isConnClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) ||
		errors.Is(err, syscall.EPIPE)
}

// do sends a request and decodes the response into out, unless that is nil.
func (c *Client) do(ctx context.Context, method, path, contentType string, body []byte, out any) error {
	resp, err := c.open(ctx, method, path, contentType, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if out == nil {
		return nil
	}
	if err := readJSON(resp.Body, out); err != nil {
		return fmt.Errorf("read the response from the agent at %s to %s %s: %w", c.socket, method, path, err)
	}
	return nil
}

// open sends a request and returns the response if it is 2xx. The caller must
// close its body.
func (c *Client) open(ctx context.Context, method, path, contentType string, body []byte) (*http.Response, error) {
	return c.openWith(ctx, c.http, method, path, contentType, body)
}

// openWith is like open, with the given HTTP client.
func (c *Client) openWith(
	ctx context.Context, client *http.Client, method, path, contentType string, body []byte,
) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://agent"+c.prefix+path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("request to the agent at %s: %w", c.socket, err)
	}
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, c.sendError(ctx, err)
	}
	if resp.StatusCode/100 != 2 {
		defer resp.Body.Close()
		return nil, decodeError(resp)
	}
	return resp, nil
}

// sendError explains a failed request and its fix.
func (c *Client) sendError(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, os.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%w at %s: start it, or specify the socket of a running agent", ErrNoAgent, c.socket)
	case isConnClosed(err):
		return fmt.Errorf("the agent at %s stopped before it responded: try again", c.socket)
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("cannot open the agent socket %s: run as root: %w", c.socket, syscall.EACCES)
	}
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err
	}
	if errors.Is(err, version.ErrUnsupported) {
		return err // It names the agent.
	}
	return fmt.Errorf("query the agent at %s: %w", c.socket, err)
}

// decodeError decodes the *Error from a non-2xx response.
func decodeError(resp *http.Response) error {
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBody))
	e := &Error{Status: resp.StatusCode}
	if json.Unmarshal(body, e) != nil || e.Message == "" {
		e.Message = strings.TrimSpace(fmt.Sprintf("%s %s", resp.Status, body))
	}
	return e
}
