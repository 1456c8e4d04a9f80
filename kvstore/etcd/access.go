package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

const (
	// ownPrefix covers the keys that the cluster's own agents read and write: Prefix
	// and PrivatePrefix.
	ownPrefix = "causeway/"
)

// Access manages etcd users and roles. It requires a client certificate for the root
// user. A user's name is the common name of its client certificate. Each user has
// one role, of the same name unless it is shared, and no password, so it can
// authenticate only by certificate. All methods are safe to call concurrently,
// including from several processes, and to retry after a partial failure.
type Access struct {
	client       *clientv3.Client
	selector     *endpointSelector
	timeout      time.Duration
	endpointList string
}

// OpenAccess connects as root. Unlike Dial, it returns ErrUnavailable if etcd
// does not respond within the request timeout, and ErrDenied if etcd does not
// accept the client as root.
func OpenAccess(ctx context.Context, cfg Config) (*Access, error) {
	if err := cfg.Complete(); err != nil {
		return nil, err
	}
	client, err := NewClient(cfg)
	if err != nil {
		return nil, err
	}
	a := &Access{
		client: client, selector: newEndpointSelector(client, func() {}), timeout: cfg.RequestTimeout,
		endpointList: strings.Join(cfg.Endpoints, ", "),
	}
	if err := a.checkRoot(ctx); err != nil {
		return nil, errors.Join(err, a.Close())
	}
	return a, nil
}

// checkRoot makes a request that only root may make. It bypasses clientv3, whose
// requests wait for a connection and then report only a timeout.
func (a *Access) checkRoot(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	auth := pb.NewAuthClient(a.client.ActiveConnection())
	// Endpoints that fail at once, such as the names of members that do not exist
	// yet, leave their share of the timeout to the others.
	candidates := len(a.selector.all)
	listUsers := func() error {
		ctx := ctx
		if a.selector.hasOthers() {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, a.timeout/time.Duration(max(candidates, 1)))
			defer cancel()
		}
		_, err := auth.UserList(ctx, &pb.AuthUserListRequest{}) // needs a quorum
		return err
	}
	var cause error
	for {
		err := listUsers()
		if err == nil {
			return nil
		}
		// An earlier error is more informative than the deadline.
		if cause == nil || errorCode(err) != codes.DeadlineExceeded {
			cause = err
		}
		if errorCode(err) != codes.DeadlineExceeded {
			candidates--
		}
		if !unavailable(err) || !wait.Sleep(ctx, 50*time.Millisecond) {
			return a.explain("administer users", protocol.RootUser, cause)
		}
		a.selector.switchToNext()
	}
}

// Close closes the connection.
func (a *Access) Close() error {
	if err := a.client.Close(); err != nil && !errors.Is(err, context.Canceled) {
		return fmt.Errorf("kvstore: close connection to %s: %w", a.endpointList, err)
	}
	return nil
}

// checkVersions returns ErrUnsafe if a member runs an unsupported version.
func (a *Access) checkVersions(ctx context.Context) error {
	all, err := members(ctx, a.client, a.selector.all)
	if err != nil {
		return a.explain("query the etcd version as", protocol.RootUser, err)
	}
	if err := checkVersions(all); err != nil {
		return fmt.Errorf("kvstore: %w", err)
	}
	return nil
}

// Prepare creates the root and agent users, grants agent read and write access
// to Causeway's keys, and enables authentication. It is idempotent. It returns
// ErrUnsafe if the etcd version is too old.
func (a *Access) Prepare(ctx context.Context, agent string) error {
	if err := checkUser(agent); err != nil {
		return err
	}
	return a.prepare(ctx, agent, func() error { return a.allow(ctx, agent, ownPrefix, authpb.Permission_READWRITE) })
}

// prepare enables authentication once grant has given the agents their access.
func (a *Access) prepare(ctx context.Context, agent string, grant func() error) error {
	if err := a.checkVersions(ctx); err != nil {
		return err
	}
	var enabled bool
	err := a.do(ctx, "query the authentication state for", agent, nil, func(ctx context.Context) error {
		resp, err := a.client.AuthStatus(ctx)
		enabled = err == nil && resp.Enabled
		return err
	})
	if err != nil {
		return err
	}
	if !enabled {
		// With authentication enabled, the root user and role already exist.
		if err := a.addUser(ctx, protocol.RootUser); err != nil {
			return err
		}
		if err := a.addRole(ctx, protocol.RootUser); err != nil {
			return err
		}
		if err := a.grantOwnRole(ctx, protocol.RootUser); err != nil {
			return err
		}
	}
	if err := grant(); err != nil {
		return err
	}
	if enabled {
		return nil
	}
	return a.do(ctx, "enable authentication with user", agent, nil, func(ctx context.Context) error {
		_, err := a.client.AuthEnable(ctx)
		return err
	})
}

// GrantRead creates or updates a user so that its only permission is to read
// the keys under prefix. It returns ErrUnsafe if the etcd version cannot
// enforce that restriction.
func (a *Access) GrantRead(ctx context.Context, user, prefix string) error {
	if err := checkUser(user); err != nil {
		return err
	}
	if prefix == "" {
		return fmt.Errorf("kvstore: grant user %q read access: an empty prefix would expose all keys", user)
	}
	if err := a.checkVersions(ctx); err != nil {
		return err
	}
	return a.allow(ctx, user, prefix, authpb.Permission_READ)
}

// Revoke removes a user and its role. On the embedded server, this also ends
// the user's open watches immediately. Revoking an unknown user is not an
// error.
func (a *Access) Revoke(ctx context.Context, user string) error {
	if err := checkUser(user); err != nil {
		return err
	}
	err := a.do(ctx, "remove user", user, rpctypes.ErrUserNotFound, func(ctx context.Context) error {
		_, err := a.client.UserDelete(ctx, user)
		return err
	})
	if err != nil {
		return err
	}
	return a.do(ctx, "remove the role of user", user, rpctypes.ErrRoleNotFound, func(ctx context.Context) error {
		_, err := a.client.RoleDelete(ctx, user)
		return err
	})
}

// Readers returns the users created by GrantRead, sorted. These are the users
// whose only role has the same name and is read-only.
func (a *Access) Readers(ctx context.Context) (readers []string, err error) {
	users, err := a.Users(ctx)
	if err != nil {
		return nil, err
	}
	for _, user := range users {
		roles, err := a.roles(ctx, user)
		if err != nil {
			return nil, err
		}
		if len(roles) != 1 || roles[0] != user || user == protocol.RootUser {
			continue
		}
		permissions, err := a.permissions(ctx, user)
		if err != nil {
			return nil, err
		}
		writes := func(p *authpb.Permission) bool { return p.PermType != authpb.Permission_READ }
		if len(permissions) > 0 && !slices.ContainsFunc(permissions, writes) {
			readers = append(readers, user)
		}
	}
	slices.Sort(readers)
	return readers, nil
}

// allow creates or updates a user with exactly one permission. The role is set up
// first, so that the user never holds an incomplete or broader one.
func (a *Access) allow(ctx context.Context, user, prefix string, kind authpb.Permission_Type) error {
	if err := a.addRole(ctx, user); err != nil {
		return err
	}
	if err := a.setPermission(ctx, user, prefix, kind); err != nil {
		return err
	}
	if err := a.addUser(ctx, user); err != nil {
		return err
	}
	roles, err := a.roles(ctx, user)
	if err != nil {
		return err
	}
	for _, role := range roles {
		if role == user {
			continue
		}
		action := "revoke role " + role + " from user"
		err := a.do(ctx, action, user, rpctypes.ErrRoleNotGranted, func(ctx context.Context) error {
			_, err := a.client.UserRevokeRole(ctx, user, role)
			return err
		})
		if err != nil {
			return err
		}
	}
	return a.grantOwnRole(ctx, user)
}

// setPermission grants a role one permission, and revokes all others.
func (a *Access) setPermission(ctx context.Context, role, prefix string, kind authpb.Permission_Type) error {
	end := clientv3.GetPrefixRangeEnd(prefix)
	has, err := a.permissions(ctx, role)
	if err != nil {
		return err
	}
	granted := false
	for _, p := range has {
		if string(p.Key) == prefix && string(p.RangeEnd) == end {
			granted = p.PermType == kind
			continue // granting another kind replaces it
		}
		if err := a.revokePermission(ctx, role, p); err != nil {
			return err
		}
	}
	if granted {
		return nil
	}
	return a.do(ctx, "grant a permission to role", role, nil, func(ctx context.Context) error {
		_, err := a.client.RoleGrantPermission(ctx, role, prefix, end, clientv3.PermissionType(kind))
		return err
	})
}

func (a *Access) revokePermission(ctx context.Context, role string, p *authpb.Permission) error {
	const action = "revoke a permission from role"
	return a.do(ctx, action, role, rpctypes.ErrPermissionNotGranted, func(ctx context.Context) error {
		_, err := a.client.RoleRevokePermission(ctx, role, string(p.Key), string(p.RangeEnd))
		return err
	})
}

// addUser creates a user that can authenticate only by certificate.
func (a *Access) addUser(ctx context.Context, user string) error {
	return a.do(ctx, "add user", user, rpctypes.ErrUserAlreadyExist, func(ctx context.Context) error {
		_, err := a.client.UserAddWithOptions(ctx, user, "", &clientv3.UserAddOptions{NoPassword: true})
		return err
	})
}

func (a *Access) addRole(ctx context.Context, role string) error {
	return a.do(ctx, "add role", role, rpctypes.ErrRoleAlreadyExist, func(ctx context.Context) error {
		_, err := a.client.RoleAdd(ctx, role)
		return err
	})
}

// grantOwnRole grants a user the role of the same name.
func (a *Access) grantOwnRole(ctx context.Context, user string) error {
	return a.do(ctx, "grant its role to user", user, nil, func(ctx context.Context) error {
		_, err := a.client.UserGrantRole(ctx, user, user)
		return err
	})
}

// roles returns a user's roles, or none if the user does not exist.
func (a *Access) roles(ctx context.Context, user string) (roles []string, err error) {
	err = a.do(ctx, "get user", user, rpctypes.ErrUserNotFound, func(ctx context.Context) error {
		resp, err := a.client.UserGet(ctx, user)
		if err == nil {
			roles = resp.Roles
		}
		return err
	})
	return roles, err
}

// permissions returns a role's permissions, or none if the role does not exist.
func (a *Access) permissions(ctx context.Context, role string) (permissions []*authpb.Permission, err error) {
	err = a.do(ctx, "get role", role, rpctypes.ErrRoleNotFound, func(ctx context.Context) error {
		resp, err := a.client.RoleGet(ctx, role)
		if err == nil {
			permissions = resp.Perm
		}
		return err
	})
	return permissions, err
}

// do makes one request. ignored, if not nil, is the error which means that the
// request was unnecessary.
func (a *Access) do(
	ctx context.Context, action, name string, ignored error, request func(context.Context) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	_, err := retryOnAuthChange(ctx, func() (struct{}, error) { return struct{}{}, request(ctx) })
	if err == nil || (ignored != nil && errors.Is(err, ignored)) {
		return nil
	}
	return a.explain(action, name, err)
}

func (a *Access) explain(action, name string, err error) error {
	where := fmt.Sprintf("kvstore: %s %q at %s", action, name, a.endpointList)
	switch {
	case denied(err):
		return fmt.Errorf("%s: %w: %s: this requires a certificate for user %s",
			where, kvstore.ErrDenied, protocol.PlainCause(err, a.timeout), protocol.RootUser)
	case unavailable(err):
		return fmt.Errorf("%s: %w: %s", where, kvstore.ErrUnavailable, protocol.PlainCause(err, a.timeout))
	}
	return fmt.Errorf("%s: %w", where, err)
}

// checkUser rejects empty and reserved user names.
func checkUser(user string) error {
	switch user {
	case "":
		return errors.New("kvstore: a user name is required and must match its certificate")
	case protocol.RootUser:
		return fmt.Errorf("kvstore: user %s is the etcd administrator: choose another name", protocol.RootUser)
	}
	return nil
}
