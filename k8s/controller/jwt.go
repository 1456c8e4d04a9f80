package controller

import (
	"context"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"causeway/identity/spiffe/svid"
	"causeway/kvstore"
)

// jwtItem is the item of the workload CA's Secret that holds the JWT signing keys.
const jwtItem = "jwt.json"

// jwtSecret is that item as an [svid.Store].
type jwtSecret struct{ secret caSecret }

func (s jwtSecret) String() string { return s.secret.String() + ", item " + jwtItem }

func (s jwtSecret) Load(ctx context.Context) (svid.Stored, error) {
	secret, err := s.secret.get(ctx)
	return svid.Stored{Data: secret.Data[jwtItem], Version: secret.ResourceVersion}, err
}

func (s jwtSecret) Save(ctx context.Context, data []byte, version string) error {
	err := s.secret.kube.PatchSecret(ctx, s.secret.name, version, jwtItem, data)
	if apierrors.IsConflict(err) {
		return kvstore.ErrConflict
	}
	return err
}
