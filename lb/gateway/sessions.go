package gateway

import (
	"errors"
	"fmt"
	"net/http"
	"time"

	"golang.org/x/net/http/httpguts"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

// setSession takes the form of Gateway API 1.7, to which the decoders convert that of 1.6.
func (b *routeBuilder) setSession(rule *routing.Rule, spec *gatewayv1.SessionPersistence) error {
	if spec == nil {
		return nil
	}

	cookie := valueOr(spec.Cookie, gatewayv1.CookieConfig{})
	path := valueOr(cookie.Path, "/")
	if (&http.Cookie{Name: "any", Path: path}).Valid() != nil {
		return fmt.Errorf("sessionPersistence.cookie.path %.128q is not valid in a cookie", path)
	}
	name := b.sessionName(rule, spec)
	if !httpguts.ValidHeaderFieldName(name) {
		return fmt.Errorf("the session's name %.64q is not a valid cookie or header name", name)
	}
	timeout, err := parseGatewayDuration("sessionPersistence.absoluteTimeout", spec.AbsoluteTimeout)
	if err != nil {
		return err
	}
	if timeout != nil && *timeout < time.Second {
		return errors.New("sessionPersistence.absoluteTimeout must be at least 1s")
	}

	s := &routing.Session{Cookie: name, Path: path, Lifetime: valueOr(timeout, 0)}
	rule.Session = s
	lifetime := valueOr(cookie.LifetimeType, gatewayv1.SessionCookieLifetimeType)
	switch kind := valueOr(spec.Type, gatewayv1.CookieBasedSessionPersistence); {
	case kind == gatewayv1.HeaderBasedSessionPersistence && spec.Cookie == nil:
		s.InHeader = true
		return checkHeaderEdit(name, "")
	case kind != gatewayv1.CookieBasedSessionPersistence || spec.Header != nil:
		return fmt.Errorf("sessionPersistence type %.32q is invalid: "+
			"use Cookie without header, or Header without cookie and cookieConfig", kind)
	case lifetime == gatewayv1.PermanentCookieLifetimeType && timeout != nil:
		s.MaxAge = s.Lifetime
		s.Lifetime = 0 // The client ends the session.
	case lifetime != gatewayv1.SessionCookieLifetimeType:
		return errors.New("sessionPersistence needs lifetimeType Session, or Permanent with an absoluteTimeout")
	}
	return nil
}

func (b *routeBuilder) sessionName(rule *routing.Rule, spec *gatewayv1.SessionPersistence) string {
	switch {
	case spec.Header != nil:
		return string(spec.Header.Name)
	case spec.Cookie != nil && spec.Cookie.Name != nil:
		return string(*spec.Cookie.Name)
	}
	// Rules do not share a session unless they are given the same name.
	return "causeway-" + digest([]byte(b.row.ID.String()+"/"+rule.Name))
}
