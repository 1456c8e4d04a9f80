package nodecidrs

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"causeway/internal/helmvalues"
	"causeway/internal/problem"
	"causeway/k8s"
)

const (
	// Name names the ConfigMap with the claims, and the allocator's field manager.
	Name      = "causeway-node-cidrs"
	claimsKey = "claims"
	// problemsKey is an annotation, so that agents need not download the claims.
	problemsKey = "causeway.io/problems"
)

// A Client reads and writes the Nodes, and one installation's ConfigMap.
type Client struct {
	core      rest.Interface
	namespace string
}

// NewClient returns a Client without connecting.
func NewClient(cfg *rest.Config, namespace string) (*Client, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.QPS = 50
	cfg.Burst = 100 // An installation patches every Node.
	core, err := k8s.CoreClient(cfg)
	return &Client{core, namespace}, err
}

func (c *Client) configMap(r *rest.Request) *rest.Request {
	return r.Namespace(c.namespace).Resource("configmaps").Name(Name)
}

// Problems returns the allocator's last report.
func (c *Client) Problems(ctx context.Context) (problem.List, error) {
	body, err := c.configMap(c.core.Get()).
		SetHeader("Accept", "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json").DoRaw(ctx)
	var state metav1.PartialObjectMetadata
	if apierrors.IsNotFound(err) {
		return problem.List{problem.New(problem.NodeCIDR,
			"new nodes get no pod CIDR, because the ConfigMap %s/%s is missing", c.namespace, Name).
			Fix("").WithUpgrade(helmvalues.Reapply(), "")}, nil
	} else if err == nil {
		err = json.Unmarshal(body, &state)
	}

	lines := strings.FieldsFunc(state.Annotations[problemsKey], func(r rune) bool { return r == '\n' })
	return problem.Reported(problem.NodeCIDR, lines...), err
}

func (c *Client) state(ctx context.Context) (*corev1.ConfigMap, error) {
	state := &corev1.ConfigMap{}
	return state, c.configMap(c.core.Get()).Do(ctx).Into(state)
}

// save fails with a conflict if the ConfigMap has changed since it was read.
func (c *Client) save(ctx context.Context, state *corev1.ConfigMap) error {
	return c.configMap(c.core.Put()).Param("fieldManager", Name).Body(state).Do(ctx).Into(state)
}

func (c *Client) nodes(ctx context.Context) (nodes []Node, err error) {
	for next := ""; ; {
		var page corev1.NodeList
		err := c.core.Get().Resource("nodes").Param("limit", "250").Param("continue", next).Do(ctx).Into(&page)
		if err != nil {
			return nil, fmt.Errorf("list Nodes: %w", err)
		}
		for i := range page.Items {
			nodes = append(nodes, NodeOf(&page.Items[i]))
		}
		next = page.Continue
		if next == "" {
			return nodes, nil
		}
	}
}

// assign names the UID, so that a late request cannot change a later Node.
func (c *Client) assign(ctx context.Context, n Node) error {
	return c.core.Patch(types.MergePatchType).Resource("nodes").Name(n.Name).Param("fieldManager", Name).
		Body(encode(map[string]any{
			"metadata": map[string]any{"uid": n.uid},
			"spec":     map[string]any{"podCIDR": n.CIDRs[0], "podCIDRs": n.CIDRs},
		})).Do(ctx).Error()
}

// warn names an Event after its content, so the API server discards repetitions.
func (c *Client) warn(ctx context.Context, p obstacle) error {
	now := metav1.Now()
	hash := sha256.Sum256([]byte(string(p.node.uid) + p.message))
	err := c.core.Post().Namespace(metav1.NamespaceDefault).Resource("events").Body(&corev1.Event{
		Name:           fmt.Sprintf("%s.%x", Name, hash[:8]),
		InvolvedObject: corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: p.node.Name, UID: p.node.uid},
		Type:           corev1.EventTypeWarning, Reason: p.reason, Message: p.message,
		Count: 1, FirstTimestamp: now, LastTimestamp: now, Source: corev1.EventSource{Component: "causeway-controller"},
	}).Do(ctx).Error()
	if apierrors.IsAlreadyExists(err) {
		return nil
	}
	return err
}

func encode(value any) []byte {
	text, _ := json.Marshal(value) // Names, CIDRs and times always encode.
	return text
}
