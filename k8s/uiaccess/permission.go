package uiaccess

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/observe/ui"
)

const (
	// After refreshAge, a user's namespaces are reviewed again in the background.
	// They are not used beyond grantAge, which bounds the delay of a revocation.
	refreshAge = 30 * time.Second
	grantAge   = time.Minute
	// parallelReviews is for one user.
	parallelReviews = 8
)

type grant struct {
	ui.Viewer
	began time.Time
}

func (a *Access) permission(u user) ui.Permission {
	encoded, _ := json.Marshal(u) // It has only strings.
	hash := sha256.Sum256(encoded)
	key := string(hash[:])
	return func(ctx context.Context) (ui.Viewer, error) {
		cached, ok := a.grants.Get(key)
		if ok && time.Since(cached.(grant).began) < refreshAge {
			return cached.(grant).Viewer, nil
		}
		reviewed := a.flight.DoChan(key, func() (any, error) {
			began := time.Now()
			v, err := a.review(u)
			if err != nil {
				return v, a.unavailable(err)
			}
			a.grants.Add(key, grant{v, began}, grantAge-time.Since(began))
			return v, nil
		})
		if ok {
			return cached.(grant).Viewer, nil
		}
		select {
		case result := <-reviewed:
			return result.Val.(ui.Viewer), result.Err
		case <-ctx.Done():
			return ui.Viewer{}, a.unavailable(ctx.Err())
		}
	}
}

// review asks about each namespace, because Kubernetes cannot list those of a user.
func (a *Access) review(u user) (ui.Viewer, error) {
	ctx, cancel := context.WithTimeout(a.ctx, reviewTimeout)
	defer cancel()
	if all, err := a.kube.mayRead(ctx, u, ""); all || err != nil {
		return ui.Viewer{Name: u.Username, All: err == nil}, err
	}
	namespaces, err := a.kube.namespaces(ctx)
	if err != nil {
		return ui.Viewer{}, err
	}
	reviews, ctx := errgroup.WithContext(ctx)
	reviews.SetLimit(parallelReviews)
	readable := make([]string, len(namespaces))
	for i, namespace := range namespaces {
		reviews.Go(func() error {
			allowed, err := a.kube.mayRead(ctx, u, namespace)
			if allowed {
				readable[i] = namespace
			}
			return err
		})
	}
	if err := reviews.Wait(); err != nil {
		return ui.Viewer{}, err
	}
	readable = slices.DeleteFunc(readable, func(namespace string) bool { return namespace == "" })
	return ui.Viewer{Name: u.Username, Namespaces: slices.Sorted(slices.Values(readable))}, nil
}
