package relay

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"

	"causeway/internal/wait"
)

// AdmissionPolicy is the YAML spec of a ValidatingAdmissionPolicy for users who
// may create AgentQueries but not delete them. It restricts them to their own
// objects, and limits the number, size and write rate of those.
//
//go:embed admission.yaml
var AdmissionPolicy []byte

// Restricted users share a fixed set of object names, called slots, which only
// agents can free. admission.yaml has the same values.
const (
	slots           = 64
	slotPrefix      = "reader-"
	ownerAnnotation = Group + "/owner"
	// slotPartSize keeps incompressible data within the policy's size limit.
	slotPartSize = 40 << 10
)

func (s *session) inSlot() bool { return strings.HasPrefix(s.Name, slotPrefix) }

// create creates a connection's object, in a slot if the user is restricted.
func create(ctx context.Context, client rest.Interface, kind Kind, spec half) (*session, error) {
	post := func(meta metav1.ObjectMeta) (*session, error) {
		meta.Labels = map[string]string{unanswered: ""}
		created := &session{}
		return created, client.Post().Resource(string(kind)).Body(session{ObjectMeta: meta, Spec: spec}.marshal(kind)).
			SetHeader("Content-Type", runtime.ContentTypeJSON).Do(ctx).Into(created)
	}
	user, err := restrictedUser(ctx, client, kind)
	if err != nil {
		return nil, err
	}
	if user == "" {
		return post(metav1.ObjectMeta{GenerateName: "clustermesh-"})
	}
	deadline := time.Now().Add(acceptTimeout)
	order := rand.Perm(slots)
	for i := 0; i < slots || time.Now().Before(deadline); i++ {
		created, err := post(metav1.ObjectMeta{
			Name: slotPrefix + strconv.Itoa(order[i%slots]), Annotations: map[string]string{ownerAnnotation: user},
		})
		if !apierrors.IsAlreadyExists(err) {
			return created, err
		}
		if !wait.Sleep(ctx, time.Duration(i)*5*time.Millisecond) {
			return nil, ctx.Err()
		}
	}
	return nil, fmt.Errorf(
		"all %d reader connections are in use: retry later, or see their owners with kubectl describe %s", slots, kind)
}

// restrictedUser returns the caller's user name if AdmissionPolicy applies to
// the caller, and "" otherwise.
func restrictedUser(ctx context.Context, client rest.Interface, kind Kind) (string, error) {
	if kind != Queries {
		return "", nil
	}
	var response struct {
		Status struct {
			Allowed  bool
			UserInfo struct{ Username string }
		}
	}
	review := func(path, request string) error {
		body, err := client.Post().AbsPath(path).SetHeader("Content-Type", runtime.ContentTypeJSON).
			Body([]byte(request)).DoRaw(ctx)
		if err != nil {
			return fmt.Errorf("look up the current user: %s: %w", path, err)
		}
		return json.Unmarshal(body, &response)
	}
	err := review("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
		fmt.Sprintf(`{"spec":{"resourceAttributes":{"verb":"delete","group":%q,"resource":%q}}}`, Group, kind))
	if err != nil || response.Status.Allowed {
		return "", err
	}
	err = review("/apis/authentication.k8s.io/v1/selfsubjectreviews", "{}")
	return response.Status.UserInfo.Username, err
}
