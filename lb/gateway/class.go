package gateway

import (
	"cmp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/pkg/consts"

	"causeway/lb/routing"
)

// class is a GatewayClass that selects Causeway.
type class struct {
	annotations map[string]string
	problem     *problem
}

var classes = newTopic[class]("classes")

// The features are listed here so that a newer Gateway API adds none by itself.
var (
	gatewayFeatures = strings.Fields(`
		Gateway GatewayAddressEmpty GatewayBackendClientCertificate
		GatewayFrontendClientCertificateValidation GatewayFrontendClientCertificateValidationInsecureFallback
		GatewayHTTPListenerIsolation GatewayHTTPSListenerDetectMisdirectedRequests GatewayInfrastructure
		GatewayPort8080 GatewayStaticAddresses ListenerSet ReferenceGrant
		BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule GRPCRouteRequestHeaderModifier
		TCPRoute TLSRoute TLSRouteModeMixed TLSRouteModeTerminate
		HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode
		HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket HTTPRouteBackendRequestHeaderModification
		HTTPRouteBackendTimeout HTTPRouteBackendURLRewrite HTTPRouteCORS HTTPRouteDestinationPortMatching HTTPRouteHostRewrite
		HTTPRouteMethodMatching HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect
		HTTPRoutePathRewrite HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror
		HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout
		HTTPRouteResponseHeaderModification HTTPRouteRetryCodes HTTPRouteRetryConnectionError HTTPRouteSchemeRedirect
		UDPRoute Mesh MeshClusterIPMatching MeshConsumerRoute MeshHTTPRouteBackendRequestHeaderModification
		MeshHTTPRouteNamedRouteRule MeshHTTPRouteQueryParamMatching MeshHTTPRouteRedirectPath
		MeshHTTPRouteRedirectPort MeshHTTPRouteRewritePath MeshHTTPRouteSchemeRedirect`)
)

func supportedFeatures() (features []gatewayv1.SupportedFeature) {
	names := slices.Clone(gatewayFeatures)
	slices.Sort(names)
	for _, name := range names {
		features = append(features, gatewayv1.SupportedFeature{Name: gatewayv1.FeatureName(name)})
	}
	return features
}

func translateClass(r *run, id routing.ID) {
	o := get[*gatewayv1.GatewayClass](r, id.Namespace, id.Name)
	if o.Spec.ControllerName != ControllerName {
		return
	}
	c := class{annotations: o.Annotations}
	if _, err := parseSettings(r.cfg.Addresses, o.Annotations); err != nil {
		c.problem = problemf(gatewayv1.GatewayClassReasonInvalidParameters, "%v", err)
	}
	if o.Spec.ParametersRef != nil {
		c.problem = problemf(gatewayv1.GatewayClassReasonInvalidParameters, "parametersRef is not supported: remove it, and use annotations")
	}
	r.reportUnknown(o)
	c.problem = cmp.Or(unknownProblem(gatewayv1.GatewayClassReasonUnsupported, unknownIn(o)), c.problem)
	classes.publish(r, id, "", c)
	status := gatewayv1.GatewayClassStatus{
		Conditions:        r.conditions(o, o.Status.Conditions, outcome(accepted, c.problem), versionCondition(r.cfg.BundleVersion)),
		SupportedFeatures: supportedFeatures(),
	}
	if !equality.Semantic.DeepEqual(status, o.Status) {
		o = o.DeepCopy()
		o.Status = status
		r.status(o)
	}
}

// supportedMinors are the releases of Gateway API whose fields we have all considered.
var supportedMinors = []string{"v1.6", "v1.7"}

// versionCondition accepts any patch release of the supported minor versions.
func versionCondition(installed string) metav1.Condition {
	installed = cmp.Or(installed, consts.BundleVersion)
	supported := strings.Join(supportedMinors, " and ")
	if !slices.ContainsFunc(supportedMinors, func(minor string) bool { return strings.HasPrefix(installed, minor+".") }) {
		return outcome(supportedVersion, problemf(gatewayv1.GatewayClassReasonUnsupportedVersion,
			"the Gateway API CRDs are %.32s, and Causeway supports %s: listeners and rules with unknown fields are not served",
			installed, supported))
	}
	return raised(supportedVersion, problemf(supportedVersion, "Causeway supports Gateway API %s", supported))
}
