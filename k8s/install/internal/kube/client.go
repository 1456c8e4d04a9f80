// Package kube is the installer's client for objects of any kind: typed reads,
// retries, and the classification and wording of API errors. It does not know
// which objects an installation has.
package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/version"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"causeway/k8s"
)

const (
	// FieldManager is the field manager name for server-side apply.
	FieldManager = "causeway"
	// UserAgent is also the field manager of requests that name none.
	UserAgent = "clustermesh"
)

// Client is a client for an API server.
type Client struct {
	// Host names the server in errors.
	Host    string
	Config  *rest.Config
	Core    rest.Interface
	Dynamic dynamic.Interface
}

// API is the part of a [Client] that [Get], [List] and [Create] use.
type API interface {
	Resource(Entry) dynamic.ResourceInterface
}

// Open returns a client without connecting.
func Open(cfg *rest.Config) (*Client, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.UserAgent = UserAgent
	cfg.QPS = 50
	cfg.Burst = 100 // a short-lived client that sends about forty requests
	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return retryTransport{next} })

	core, err := k8s.CoreClient(cfg)
	if err != nil {
		return nil, err
	}
	d, err := dynamic.NewForConfig(cfg)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	return &Client{Host: cfg.Host, Config: cfg, Core: core, Dynamic: d}, nil
}

// Resource returns the client for an entry's kind and namespace.
func (c *Client) Resource(e Entry) dynamic.ResourceInterface {
	if e.GetNamespace() == "" {
		return c.Dynamic.Resource(e.Resource())
	}
	return c.Dynamic.Resource(e.Resource()).Namespace(e.GetNamespace())
}

// ListOptional lists up to limit objects (0: all) of a kind that the cluster may
// not have, or the user may not read.
func (c *Client) ListOptional(
	ctx context.Context, apiVersion, kind string, limit int64,
) ([]unstructured.Unstructured, error) {
	list, err := c.Resource(OfKind(apiVersion, kind)).List(ctx, metav1.ListOptions{Limit: limit})
	switch {
	case Unreadable(err):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("the API server %s: list objects of kind %s: %w", c.Host, kind, err)
	}
	return list.Items, nil
}

// Version returns the API server's version, such as "v1.34.1".
func (c *Client) Version(ctx context.Context) (string, error) {
	body, err := c.Core.Get().AbsPath("/version").DoRaw(ctx)
	if err != nil {
		return "", err
	}
	var info struct {
		GitVersion string `json:"gitVersion"`
	}
	if err := json.Unmarshal(body, &info); err != nil {
		return "", fmt.Errorf("its version: %w", err)
	}
	return info.GitVersion, nil
}

// OlderThan reports whether the API server is known to predate a version.
func (c *Client) OlderThan(ctx context.Context, since string) bool {
	server, _ := c.Version(ctx)
	v, err := version.ParseGeneric(server)
	return err == nil && v.LessThan(version.MustParseGeneric(since))
}

// ApplyOptions returns the options of a server-side apply as FieldManager.
func ApplyOptions(force, dry bool) metav1.ApplyOptions {
	o := metav1.ApplyOptions{FieldManager: FieldManager, Force: force}
	if dry {
		o.DryRun = []string{metav1.DryRunAll}
	}
	return o
}
