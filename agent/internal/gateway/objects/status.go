package objects

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"

	"causeway/observe/api"
)

// These limits keep a status far below etcd's maximum value size.
const maxProblems, maxProblem = 32, 1024

const notTranslated = "it is stored, but no agent has translated this version yet"

// status is an etcd value under statusPrefix.
type status struct {
	// Digest identifies the version of the object that it is about.
	Digest   string   `json:"digest"`
	Problems []string `json:"problems,omitempty"`
}

func digestOf(object []byte) string {
	sum := sha256.Sum256(object)
	return hex.EncodeToString(sum[:8])
}

func encodeStatus(digest string, problems []string) []byte {
	s := status{Digest: digest}
	for _, p := range problems[:min(len(problems), maxProblems)] {
		s.Problems = append(s.Problems, fmt.Sprintf("%.*s", maxProblem, p))
	}
	value, _ := json.Marshal(s) // strings always encode
	return value
}

// problemsIn decodes a status, and reports whether it is about this version.
func problemsIn(value, object []byte) (problems []string, current bool) {
	var s status
	if json.Unmarshal(value, &s) != nil || s.Digest != digestOf(object) {
		return []string{notTranslated}, false
	}
	return s.Problems, true
}

// Problems returns the objects whose status is not OK.
func (o *Objects) Problems(ctx context.Context) (all []api.GatewayObject, err error) {
	known := o.current().objects
	if len(known) == 0 {
		return nil, nil
	}
	statuses, err := o.statuses(ctx)
	if err != nil {
		return nil, err
	}
	for id, object := range known {
		if problems, _ := problemsIn(statuses[keyOf(statusPrefix, id)], object); len(problems) > 0 {
			all = append(all, api.GatewayObject{ObjectRef: api.ObjectRef(id), Problems: problems})
		}
	}
	slices.SortFunc(all, func(a, b api.GatewayObject) int { return cmp.Compare(a.String(), b.String()) })
	return all, nil
}

func (o *Objects) statuses(ctx context.Context) (map[string][]byte, error) {
	entries, err := o.cfg.Store.List(ctx, statusPrefix)
	all := map[string][]byte{}
	for _, e := range entries {
		all[e.Key] = e.Value
	}
	return all, err
}
