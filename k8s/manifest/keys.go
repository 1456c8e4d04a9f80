package manifest

import (
	"encoding/json"
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/yamlfile"
	"causeway/policy"
	"causeway/policy/inspection"
)

// maxKey is Kubernetes' limit for a Secret.
const maxKey = 1 << 20

func parseKey(o *Object) (k inspection.Applied, err error) {
	k.Ref = policy.Ref{Kind: o.Kind, Namespace: o.ID.Namespace, Name: o.ID.Name}

	switch {
	case k.Ref == inspection.RootRef:
		return k, errors.New("that name is reserved for the inspection root: choose another")
	case o.Kind == KindSecret:
		k.Value, err = parseSecret(o.JSON)
	default:
		k.Value, err = parseGrant(o.JSON)
	}

	if len(k.Value) > maxKey {
		return k, fmt.Errorf("it exceeds the limit of %d bytes: split it", maxKey)
	}
	return k, err
}

func parseSecret(text []byte) ([]byte, error) {
	secret := corev1.Secret{}
	if err := yamlfile.Decode(text, &secret); err != nil {
		return nil, err
	}

	if secret.Data == nil {
		secret.Data = map[string][]byte{}
	}
	for name, value := range secret.StringData {
		secret.Data[name] = []byte(value)
	}
	return json.Marshal(secret.Data)
}

func parseGrant(text []byte) ([]byte, error) {
	var grant struct {
		metav1.TypeMeta
		Metadata metav1.ObjectMeta `json:"metadata"`
		Spec     inspection.Grant  `json:"spec"`
	}
	if err := yamlfile.Decode(text, &grant); err != nil {
		return nil, err
	}

	if len(grant.Spec.From) == 0 || len(grant.Spec.To) == 0 {
		return nil, errors.New("spec.from and spec.to are required")
	}
	return json.Marshal(grant.Spec)
}
