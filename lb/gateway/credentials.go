package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/lb/routing"
	"causeway/lb/routing/credentials"
)

// passwordUses has a value for each row of password hashes that a row refers to.
var passwordUses = newTopic[struct{}]("password uses")

// useSecrets publishes the secret rows that a row's filters and backends need.
func (r *run) useSecrets(c routing.Change) {
	var keys []routing.Key
	if c.Route != nil {
		keys = c.Route.Secrets()
	} else if c.Listeners != nil {
		keys = c.Listeners.Secrets()
	}
	for _, k := range keys {
		if k.Table == routing.Passwords {
			passwordUses.publish(r, k.ID, "", struct{}{})
		} else {
			certificateUses.publish(r, k.ID, "", struct{}{})
		}
	}
}

// secretKeys returns the names of a Secret's entries, in order.
func secretKeys(s *corev1.Secret) []string {
	keys := slices.AppendSeq(slices.Collect(maps.Keys(s.Data)), maps.Keys(s.StringData))
	slices.Sort(keys)
	return slices.Compact(keys)
}

func usersID(namespace, name, key string) routing.ID {
	return routing.ID{Kind: routing.KindSecret, Namespace: namespace, Name: strings.TrimSuffix(name+"/"+key, "/")}
}

// usersRow returns the row for [resolver.passwords].
func usersRow(s *corev1.Secret, key string) (routing.Change, error) {
	users := &routing.Users{ID: usersID(s.Namespace, s.Name, key)}
	var err error
	if key == "" {
		users.Hashes, err = authMap(s)
	} else {
		users.Hashes, err = credentials.ParseHtpasswd(string(secretValue(s, key)))
	}
	row := routing.Change{Users: users}
	if err == nil {
		_, err = row.Encode()
	}
	return row, err
}

// authMap reads a Secret that has one entry for each user.
func authMap(s *corev1.Secret) (map[string]string, error) {
	hashes := map[string]string{}
	for _, user := range secretKeys(s) {
		value := secretValue(s, user)
		if !routing.LooksLikeHash(value) {
			continue // The controller's cache does not have such entries either.
		}
		hashes[user] = strings.TrimSpace(string(value))
		if _, err := credentials.ParseHash(hashes[user]); err != nil {
			return nil, fmt.Errorf("entry %s %w", user, err)
		}
	}
	if len(hashes) == 0 {
		return nil, errors.New(`no entry is a password hash: create one with "htpasswd -B"`)
	}
	return hashes, nil
}

// passwordProblems says why each entry of a Secret cannot be used, or has "" for
// it. Changing a password does not change it.
var passwordProblems = newView(func(s *corev1.Secret) map[string]string {
	problems := map[string]string{}
	for _, key := range append(secretKeys(s), "") {
		if _, err := usersRow(s, key); err != nil {
			problems[key] = err.Error()
		} else {
			problems[key] = ""
		}
	}
	return problems
})

// passwords checks a Secret's password hashes, and returns the ID for
// [routing.BasicAuth]. They are the htpasswd text in the first of keys that the
// Secret has. The key "" stands for ingress-nginx's auth-map layout, in which
// each entry is one user's hash. The error never contains a hash.
func (r resolver) passwords(namespace, name string, keys ...string) (routing.ID, error) {
	secret := usersID(namespace, name, "")
	problems, exists := passwordProblems.get(r.run, namespace, name)
	if !exists {
		return routing.ID{}, fmt.Errorf("%s does not exist", secret)
	}
	for _, key := range keys {
		switch problem, has := problems[key]; {
		case !has:
		case problem == "":
			return usersID(namespace, name, key), nil
		case key == "":
			return routing.ID{}, fmt.Errorf("%s is not a map of users to password hashes: %s", secret, problem)
		default:
			return routing.ID{}, fmt.Errorf("entry %s of %s is not an htpasswd file: %s", key, secret, problem)
		}
	}
	return routing.ID{}, fmt.Errorf("%s has no entry %s", secret, strings.Join(keys, " or "))
}

func publishPasswords(r *run, id routing.ID) {
	if id.Kind != routing.KindSecret {
		return // An Envoy configuration publishes its own.
	}
	name, key, _ := strings.Cut(id.Name, "/")
	if s := get[*corev1.Secret](r, id.Namespace, name); s != nil {
		if row, err := usersRow(s, key); err == nil {
			rows.publish(r, id, string(routing.Passwords), row)
		}
	}
}

// inlineJWKS returns the public keys of a key set, for [routing.JWTProvider].
func inlineJWKS(text string) (string, error) {
	public, err := credentials.PublicJWKS([]byte(text))
	if err != nil {
		return "", fmt.Errorf("the JWKS %w", err)
	}
	return public, nil
}

// jwks is [inlineJWKS] for an entry of a ConfigMap or Secret.
func (r resolver) jwks(id routing.ID, key string) (string, error) {
	var text string
	switch o := r.run.object(id).(type) {
	case *corev1.ConfigMap:
		text = cmp.Or(o.Data[key], string(o.BinaryData[key]))
	case *corev1.Secret:
		text = string(secretValue(o, key))
	case nil:
		return "", fmt.Errorf("%s does not exist", id)
	default:
		return "", errors.New("a JWKS must be in a ConfigMap or Secret")
	}
	if text == "" {
		return "", fmt.Errorf("%s has no entry %s", id, key)
	}
	public, err := inlineJWKS(text)
	if err != nil {
		return "", fmt.Errorf("entry %s of %s: %w", key, id, err)
	}
	return public, nil
}
