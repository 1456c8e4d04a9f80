package install

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/identity/pki"
)

// Keys of the Secret AuthorityName.
const (
	authorityCert = "ca.crt"
	authorityKey  = "ca.key"
)

// ensureAuthority creates the CA unless one exists, whoever created it. With
// dry, it creates nothing.
func (c *Cluster) ensureAuthority(ctx context.Context, o Options, dry bool, report func(Step)) error {
	name := "Secret " + o.Namespace + "/" + AuthorityName
	has, err := getObject[corev1.Secret](ctx, c.api, o.Namespace, AuthorityName)
	switch {
	case apierrors.IsNotFound(err):
	case err != nil:
		return fmt.Errorf("%s: %w", name, err)
	default:
		if _, err := pki.ParseAuthority(has.Data[authorityCert], has.Data[authorityKey]); err != nil {
			return fmt.Errorf("%s: its %s and %s are not a valid CA: %w: "+
				"restore them, or delete the Secret to create a new CA, after which all peers must be reconnected",
				name, authorityCert, authorityKey, err)
		}
		report(Step{Object: name, Did: Unchanged})
		return nil
	}
	if dry {
		report(Step{Object: name, Did: Created})
		return nil
	}
	authority, err := pki.NewAuthority(o.ClusterName, time.Now())
	if err != nil {
		return err
	}
	secret := &corev1.Secret{
		ObjectMeta: o.values().meta(AuthorityName, ""), Type: corev1.SecretTypeOpaque,
		Data: map[string][]byte{authorityCert: authority.CertPEM(), authorityKey: authority.KeyPEM()},
	}
	if _, err := createObject(ctx, c.api, secret); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	report(Step{Object: name, Did: Created})
	return nil
}

// restartedAt is the pod template annotation that "kubectl rollout restart" sets.
const restartedAt = "kubectl.kubernetes.io/restartedAt"

// ReplaceAuthority switches an installation's pods to a new CA. With shared
// credentials, it must already be stored in etcd. The pods of etcd and the controller
// are replaced immediately, because those with certificates from different CAs do
// not trust each other. Agents then restart as in an upgrade.
func (c *Cluster) ReplaceAuthority(ctx context.Context, o Options, a *pki.Authority, report func(Step)) error {
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: o.Namespace, Name: AuthorityName}}
	if err := patchObject(ctx, c.api, secret, map[string]any{
		"data": map[string][]byte{authorityCert: a.CertPEM(), authorityKey: a.KeyPEM()},
	}); err != nil {
		return err
	}
	report(Step{Object: "Secret " + o.Namespace + "/" + AuthorityName, Did: Configured})
	members, err := listObjects[corev1.Pod](ctx, c.api, o.Namespace, metav1.ListOptions{
		LabelSelector: labelComponent + " in (" + storeComponent + "," + controllerComponent + ")",
	})
	if err != nil {
		return fmt.Errorf("list the pods of etcd and the controller: %w", err)
	}
	for i := range members {
		e, err := asEntry(&members[i])
		if err != nil {
			return err
		}
		if err := c.api.delete(ctx, e, report); err != nil {
			return err
		}
	}
	agents := &appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{Namespace: o.Namespace, Name: AgentName}}
	return patchObject(ctx, c.api, agents,
		map[string]any{"spec": map[string]any{"template": map[string]any{"metadata": map[string]any{
			"annotations": map[string]string{restartedAt: time.Now().Format(time.RFC3339)},
		}}}})
}

// patchObject patches an existing object.
func patchObject[T any, P typed[T]](ctx context.Context, c *apiClient, object P, change map[string]any) error {
	e, err := asEntry(object)
	if err != nil {
		return err
	}
	patch, err := json.Marshal(change)
	if err != nil {
		return err
	}
	if _, err := c.resource(e).Patch(ctx, e.GetName(), types.MergePatchType, patch,
		metav1.PatchOptions{FieldManager: FieldManager}); err != nil {
		return c.explain(e, err)
	}
	return nil
}
