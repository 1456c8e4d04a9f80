package kube

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilnet "k8s.io/apimachinery/pkg/util/net"
)

// Explain adds the object's name and advice to an API error.
func (c *Client) Explain(e Entry, err error) error {
	var status apierrors.APIStatus
	switch {
	case apierrors.IsConflict(err) && errors.As(err, &status) && status.Status().Details != nil:
		var owners []string
		for _, cause := range status.Status().Details.Causes {
			if cause.Type == metav1.CauseTypeFieldManagerConflict {
				owners = append(owners, strings.TrimPrefix(cause.Message, "conflict with ")+" manages "+cause.Field)
			}
		}
		if len(owners) > 0 {
			return fmt.Errorf("%s: other field managers own fields that the installation sets: %s; "+
				"release those fields, or take them over with --force-conflicts",
				e, strings.Join(owners, ", "))
		}
	case apierrors.IsForbidden(err):
		return fmt.Errorf("%s: %w: this requires more permissions, such as the ClusterRole cluster-admin", e, err)
	case apierrors.IsInvalid(err):
		return fmt.Errorf("%s: rejected by the API server: %w", e, err)
	}
	return fmt.Errorf("%s at %s: %w", e, c.Host, err)
}

// Transient reports whether a request to the API server is worth repeating. The
// rollout goes on while it restarts or is overloaded.
func Transient(err error) bool {
	var status apierrors.APIStatus
	if errors.As(err, &status) {
		code := status.Status().Code
		return code >= http.StatusInternalServerError || code == http.StatusTooManyRequests
	}
	return errors.As(err, new(net.Error)) || errors.Is(err, io.ErrUnexpectedEOF) || utilnet.IsHTTP2ConnectionLost(err)
}

// Unreadable reports whether an object is absent or hidden from this user. An
// installer needs no access to other plugins, and gets 403 even for a kind that
// is not installed. The Nodes still show Calico's and Flannel's VXLAN.
func Unreadable(err error) bool { return apierrors.IsNotFound(err) || apierrors.IsForbidden(err) }

// FromServer reports whether an error came from the API server or the way there.
func FromServer(err error) bool {
	return Transient(err) || errors.As(err, new(apierrors.APIStatus)) || errors.Is(err, context.Canceled)
}
