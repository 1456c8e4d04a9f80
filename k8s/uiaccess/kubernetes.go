package uiaccess

import (
	"context"
	"encoding/json"
	"fmt"

	authenticationv1 "k8s.io/api/authentication/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"

	"causeway/k8s"
)

// Kubernetes is a client of the API server.
type Kubernetes struct{ core rest.Interface }

// reviewsPerSecond covers a user of a cluster with 5,000 namespaces in reviewTimeout.
const reviewsPerSecond = 400

// Connect returns a client. It makes no request.
func Connect(cfg *rest.Config) (*Kubernetes, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.QPS = reviewsPerSecond
	cfg.Burst = reviewsPerSecond
	cfg.ContentType = runtime.ContentTypeJSON
	cfg.AcceptContentTypes = runtime.ContentTypeJSON
	core, err := k8s.CoreClient(cfg)
	return &Kubernetes{core}, err
}

// create posts an object, and replaces it with the response.
func (k *Kubernetes) create(ctx context.Context, path string, object any) error {
	body, err := json.Marshal(object)
	if err != nil {
		return err
	}
	return decode(k.core.Post().AbsPath(path).SetHeader("Content-Type", runtime.ContentTypeJSON).Body(body).Do(ctx), object)
}

func decode(result rest.Result, into any) error {
	if err := result.Error(); err != nil {
		return err
	}
	body, _ := result.Raw()
	return json.Unmarshal(body, into)
}

func (k *Kubernetes) userOfToken(ctx context.Context, token string) (user, error) {
	review := authenticationv1.TokenReview{Spec: authenticationv1.TokenReviewSpec{Token: token}}
	if err := k.create(ctx, "/apis/authentication.k8s.io/v1/tokenreviews", &review); err != nil {
		return user{}, fmt.Errorf("TokenReview: %w", err)
	}
	if !review.Status.Authenticated {
		return user{}, errRejected
	}
	return review.Status.User, nil
}

func (k *Kubernetes) mayRead(ctx context.Context, u user, namespace string) (bool, error) {
	review := authorizationv1.SubjectAccessReview{Spec: authorizationv1.SubjectAccessReviewSpec{
		User: u.Username, UID: u.UID, Groups: u.Groups, Extra: map[string]authorizationv1.ExtraValue{},
		ResourceAttributes: &authorizationv1.ResourceAttributes{Namespace: namespace, Verb: "list", Resource: "pods"},
	}}
	for key, values := range u.Extra {
		review.Spec.Extra[key] = authorizationv1.ExtraValue(values)
	}
	if err := k.create(ctx, "/apis/authorization.k8s.io/v1/subjectaccessreviews", &review); err != nil {
		return false, fmt.Errorf("SubjectAccessReview: %w", err)
	}
	return review.Status.Allowed, nil
}

func (k *Kubernetes) namespaces(ctx context.Context) (names []string, err error) {
	var list metav1.PartialObjectMetadataList
	// Version 0 is served from the API server's cache.
	request := k.core.Get().Resource("namespaces").Param("resourceVersion", "0").
		SetHeader("Accept", "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json")
	if err := decode(request.Do(ctx), &list); err != nil {
		return nil, fmt.Errorf("list namespaces: %w", err)
	}
	for i := range list.Items {
		names = append(names, list.Items[i].Name)
	}
	return names, nil
}
