package peerings

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/clustermesh/peering/declaration"
	"causeway/internal/clusterlabels"
	"causeway/internal/unknownfields"
	"causeway/lb"
)

const (
	// introductionsCondition is on the Peerings that accept introductions.
	introductionsCondition = "Introductions"
	// maxPeerings is the number of other cluster IDs. It bounds what an introducer
	// can make this cluster create.
	maxPeerings = 254
)

// Acceptance is spec.acceptIntroductions, and is described in [Definition].
type Acceptance struct {
	Clusters lb.ClusterSelector `json:"clusters,omitempty"`
	Labels   []string           `json:"labels,omitempty"`
	Export   *[]string          `json:"export,omitempty"`
	Import   *[]string          `json:"import,omitempty"`
}

// Introduced is spec.introduced, and is described in [Definition].
type Introduced struct {
	By           string `json:"by"`
	SealedSecret []byte `json:"sealedSecret"`
	Checksum     string `json:"checksum"`
}

// Introductions is implemented by [peering.Introductions].
type Introductions interface {
	From(ctx context.Context, introducer string) ([]declaration.Declaration, error)
	CheckNew(ctx context.Context, peer string) error
	Seal(peer string, secret []byte) []byte
	Unseal(peer string, sealed []byte) ([]byte, error)
}

func (s Spec) checksum() string {
	s.Introduced.Checksum = ""
	data, _ := json.Marshal(s) // A spec always marshals.
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:16])
}

// follows reports whether a spec is as an introduction left it. Overwriting an
// administrator's edit could widen access.
func (s Spec) follows(introducer string) bool {
	return s.Introduced.By == introducer && s.Introduced.Checksum == s.checksum()
}

// acceptedBy gives s the scope, the pod IPs and only the labels that the introducer's
// Peering allows.
func (s Spec) acceptedBy(introducer *Peering) Spec {
	a := introducer.Spec.AcceptIntroductions
	s.Export = cmp.Or(a.Export, introducer.Spec.Export)
	s.Import = cmp.Or(a.Import, introducer.Spec.Import)
	s.Labels = maps.Clone(s.Labels)
	s.PodIPs = introducer.Spec.PodIPs
	maps.DeleteFunc(s.Labels, func(key, _ string) bool { return !slices.Contains(a.Labels, key) })
	s.Introduced.By = introducer.Name
	s.Introduced.Checksum = s.checksum()
	return s
}

// selects reports whether a new cluster is wanted.
func (a *Acceptance) selects(d declaration.Declaration) bool {
	labels, _ := clusterlabels.NewClusterLabels(d.Labels) // From has validated them.
	return lb.Fleet{d.Peer: labels}.Boundary("", a.Clusters).Admits(d.Peer)
}

// FollowIntroducers creates and updates the Peerings for introduced clusters. It
// deletes none, so that an introducer's outage or mistake cannot split the mesh.
func (c *Client) FollowIntroducers(ctx context.Context) {
	results := map[string]error{}
	for _, name := range slices.Sorted(slices.Values(c.Names())) {
		if p := c.Get(name); p != nil && p.Spec.AcceptIntroductions != nil {
			results[name] = c.follow(ctx, p)
		}
	}
	c.introduced.Store(&results)
}

func (c *Client) follow(ctx context.Context, introducer *Peering) error {
	if err := unknownfields.Of(introducer).Err(); err != nil {
		return err
	}

	offers, failure := c.Introductions.From(ctx, introducer.Name)
	// Existing Peerings get a new scope even while the introducer is down.
	names := c.Names()
	for _, name := range names {
		p := c.Get(name)
		// Writing a Peering would drop its unknown fields.
		if p == nil || !p.Spec.follows(introducer.Name) || len(unknownfields.Of(p)) > 0 {
			continue
		}
		before := p.Spec.Introduced.Checksum
		if i := slices.IndexFunc(offers, func(d declaration.Declaration) bool { return d.Peer == name }); i >= 0 {
			c.setOffer(&p.Spec, offers[i])
		}
		p.Spec = p.Spec.acceptedBy(introducer)
		if p.Spec.Introduced.Checksum != before {
			failure = errors.Join(failure, c.write(ctx, p))
		}
	}
	accept := introducer.Spec.AcceptIntroductions
	if err := accept.Clusters.Check(); err != nil {
		return errors.Join(fmt.Errorf("spec.acceptIntroductions.clusters: %w", err), failure)
	}
	for _, d := range offers {
		if slices.Contains(names, d.Peer) || !accept.selects(d) {
			continue
		}
		names = append(names, d.Peer)
		if len(names) > maxPeerings {
			return errors.Join(fmt.Errorf("there are %d Peerings: delete the unused ones", maxPeerings), failure)
		}
		failure = errors.Join(failure, c.create(ctx, introducer, d))
	}
	return failure
}

func (c *Client) create(ctx context.Context, introducer *Peering, d declaration.Declaration) error {
	if err := c.Introductions.CheckNew(ctx, d.Peer); err != nil {
		return err
	}
	p := &Peering{}
	p.APIVersion = APIVersion
	p.Kind = Kind
	p.Name = d.Peer
	c.setOffer(&p.Spec, d)
	p.Spec = p.Spec.acceptedBy(introducer)
	return c.write(ctx, p)
}

func (c *Client) setOffer(s *Spec, d declaration.Declaration) {
	s.Endpoints = d.Endpoints
	s.TransitEndpoints = d.TransitEndpoints
	s.Labels = d.Labels
	s.ReplaceCA = d.ReplaceCA
	if secret, _ := c.Introductions.Unseal(d.Peer, s.Introduced.SealedSecret); !bytes.Equal(secret, d.Secret) {
		s.Introduced.SealedSecret = c.Introductions.Seal(d.Peer, d.Secret)
	}
}

// write fails if somebody else has created or changed the Peering meanwhile.
func (c *Client) write(ctx context.Context, p *Peering) error {
	object, err := runtime.DefaultUnstructuredConverter.ToUnstructured(p)
	if err != nil {
		return err
	}
	delete(object, "status")
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if u := (&unstructured.Unstructured{Object: object}); p.UID == "" {
		_, err = c.api.Create(ctx, u, metav1.CreateOptions{})
	} else {
		_, err = c.api.Update(ctx, u, metav1.UpdateOptions{})
	}
	if err != nil {
		return fmt.Errorf("write the Peering %s: %w", p.Name, err)
	}
	c.log.Info("wrote the Peering of an introduced cluster", "cluster", p.Name, "introducer", p.Spec.Introduced.By)
	return nil
}

// secretOf prefers a Secret, with which an administrator takes over a Peering.
func (c *Client) secretOf(ctx context.Context, p *Peering) (s secret) {
	if p.Spec.SecretRef.Name != "" || c.Introductions == nil {
		return c.secret(ctx, p.Spec.SecretRef.Name)
	}
	s.value, s.err = c.Introductions.Unseal(p.Name, p.Spec.Introduced.SealedSecret)
	return s
}

// addIntroductions adds the last result of FollowIntroducers to a status.
func (c *Client) addIntroductions(p *Peering, status *Status) {
	results := c.introduced.Load()
	if results == nil {
		return
	}
	err, followed := (*results)[p.Name]
	if !followed {
		meta.RemoveStatusCondition(&status.Conditions, introductionsCondition)
		return
	}
	condition := metav1.Condition{
		Type: introductionsCondition, Status: metav1.ConditionTrue, Reason: "Complete",
		Message: "every selected cluster has a Peering",
	}
	if err != nil {
		condition.Status = metav1.ConditionFalse
		condition.Reason = "Incomplete"
		condition.Message = fmt.Sprintf("%.2000s", strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	meta.SetStatusCondition(&status.Conditions, condition)
}
