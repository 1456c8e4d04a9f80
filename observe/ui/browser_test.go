package ui

import (
	"net/url"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/browser"
	"causeway/observe/api"
)

// open starts a browser whose console must stay empty.
func open(t *testing.T, url string) *browser.Page {
	t.Helper()
	p := browser.Start(t)
	t.Cleanup(func() {
		for _, message := range p.Console() {
			t.Errorf("console: %s", message)
		}
	})
	p.Open(url)
	return p
}

func want(t *testing.T, p *browser.Page, expression, value string) {
	t.Helper()
	if got := p.Eval(expression); got != value {
		t.Errorf("%s is %q, want %q", expression, got, value)
	}
}

func TestBrowserOverviewIsLive(t *testing.T) {
	testenv.Default(t)
	m := newMesh(t)
	m.send(few...)
	p := open(t, start(t, Source{m.agent("north")}))
	p.Wait(`document.querySelector(".policy-link")`)
	p.Eval(`window.loadedOnce = true, document.querySelector(".policy-link").focus()`)
	m.kill("east", true)
	p.WaitText("h1", "east is unreachable")
	want(t, p, "window.loadedOnce", "true")
	p.Type("\r") // The link has kept the focus.
	p.WaitText("#rules", "pods with app=payments")
}

func TestBrowserFlows(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newMesh(t)
	m.send(few...)
	base := start(t, m.sources()...)
	p := open(t, base+"/flows")
	const rows = `document.querySelectorAll(".flow").length`
	p.Wait(rows + " === 34")
	p.Click(`input[name="namespace"]`)
	p.Type("ops\r")
	p.Wait(rows + " === 3")
	want(t, p, "location.search", "?namespace=ops")

	p.Click(".expand")
	p.WaitText(".details:not([hidden])", "Destination's node")
	p.WaitText("#paused", "The flows are paused")
	m.send(few[3])
	await(t, base+"/flows?namespace=ops&to-workload=audit", "sent, never arrived")
	awaitRefreshes(p)
	want(t, p, rows, "3")
	p.Click("#pause")
	p.Click(".expand")
	p.WaitText("#paused", "This page is paused")
	awaitRefreshes(p)
	want(t, p, rows, "3")
	p.Click("#pause")
	p.Wait(rows + " === 4")

	p.Eval("history.back()")
	p.Wait(rows + ` === 35 && document.querySelector("[name=namespace]").value === ""`)
	p.Eval("history.forward()")
	p.Wait(rows + ` === 4 && document.querySelector("[name=namespace]").value === "ops"`)
	p.Click(".chips a")
	p.Wait(rows + " === 35")
}

func TestBrowserMapOf2000Workloads(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newMesh(t)
	m.send(crowd()...)
	p := open(t, start(t, m.sources()...)+"/map")
	p.WaitText("#hidden", "2000 workloads grouped by namespace")
	want(t, p, `document.querySelectorAll("*").length < 5000`, "true")
	want(t, p, `document.querySelector(".node .title").getBoundingClientRect().height >= 9`, "true")
	p.Click(`.node[href$="team-07"] rect`)
	p.Wait(`location.search === "?namespace=team-07" && document.querySelectorAll(".node[data-select]").length >= 40`)

	const transform = `document.getElementById("viewport").style.transform`
	for _, move := range []func(){
		func() { p.Click(`[data-zoom="in"]`) },
		func() { p.Drag(700, 500, 730, 520) },
		func() { p.Eval(`document.getElementById("map").focus()`); p.Type("-") },
	} {
		before := p.Eval(transform)
		move()
		p.Wait(transform + " !== " + quote(before))
	}
	before := p.Eval(transform)
	p.Click(`.node[href$="app-0300"] rect`)
	p.WaitText("#panel", "app-0300")
	want(t, p, transform, before)
	p.Eval("history.back()")
	p.Wait(`!document.getElementById("panel")`)
	p.Eval("history.forward()")
	p.Click("#panel .primary")
	p.WaitText(".flow", "app-0300")
}

func TestBrowserExpandsNamespaces(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newMesh(t)
	m.send(company()...)
	p := open(t, start(t, m.sources()...)+"/map?window=15m")
	p.WaitText("#hidden", "200 workloads grouped by namespace")
	p.Eval("window.loadedOnce = true")
	const toggle = `[...document.querySelectorAll(".toggle")].find((e) => e.textContent === "Expand backup").focus()`
	p.Eval(toggle)
	p.Type("\r")
	p.WaitText("#map", "nightly-database-backup-eu")
	p.Wait(`document.activeElement.textContent === "Collapse backup"`)
	want(t, p, `[...document.querySelectorAll(".node")].filter((card) =>
		card.querySelector(".title").getBoundingClientRect().right >
		card.querySelector("rect").getBoundingClientRect().right
	).length`, "0")
	p.Type("\r")
	p.WaitText("#hidden", "200 workloads grouped by namespace")
	want(t, p, "window.loadedOnce", "true")
	p.Eval(`document.querySelector(".node").focus()`)
	p.Wait(`document.querySelector(".edge.traced") && document.querySelector(".edge:not(.traced)")`)
}

func TestBrowserFlowKeepsTheFocus(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newMesh(t)
	m.send(few...)
	p := open(t, start(t, m.sources()...)+"/flows")
	p.Wait(`document.querySelector(".flow")`)
	p.Eval(`document.querySelector(".filters summary").focus()`)
	p.Type("\t")
	p.WaitText("#paused", "The flows are paused")
	p.Eval(`document.querySelector("[name=namespace]").focus()`)
	p.Wait(`!document.getElementById("paused").textContent`)
}

func TestBrowserHostileNames(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	const hostile = "\"'></title></text></svg><img src=x onerror=alert(1)><script>alert(1)</script>{{.}}&amp;%2F#?\u202e\x1b"
	m := newMesh(t)
	m.problems = []api.Problem{{ID: hostile, Message: hostile}}
	m.send(
		call{from: "east/javascript:alert(1)/" + hostile, to: "east/shop/cart", service: "shop/" + hostile, path: hostile},
		call{from: "east/shop/" + hostile, to: denial.to, fate: "denied"},
	)
	ref := api.ObjectRef{Kind: hostile, Namespace: hostile, Name: hostile}
	m.gateways = api.GatewayList{
		Gateways: []api.Gateway{{ObjectRef: ref, Listeners: []api.GatewayListener{{
			Name: hostile, Hostname: hostile, Routes: []api.ObjectRef{ref},
			Certificates: []api.GatewayCertificate{{ObjectRef: ref, DNSNames: []string{hostile},
				NotAfter: time.Unix(1, 0)}},
		}}}},
		Routes: []api.GatewayRoute{{ObjectRef: ref, Hostnames: []string{hostile},
			Backends: []api.RouteBackend{{Service: hostile}}}},
	}
	m.send(call{from: "east/shop/cart", to: "//world", host: hostile})
	base := start(t, m.sources()...)
	p := open(t, base)
	escaped := url.QueryEscape(hostile)
	for _, path := range []string{"/", "/flows", "/services", "/gateways", "/flows?workload=x&http-method=" + escaped,
		"/map?q=" + url.QueryEscape("<img"),
		"/policy?cluster=north&kind=NetworkPolicy&namespace=payments&name=ledger", "/map"} {
		p.Open(base + path)
		p.Eval(`document.addEventListener("refreshed", () => { window.refreshed = true })`)
		p.Wait("window.refreshed")
		p.WaitText("main", "<img src=x onerror=alert(1)>")
		want(t, p, `document.querySelectorAll("main img, main script").length`, "0")
		want(t, p, `[...document.querySelectorAll("a")].every((a) => /^[/#]/.test(a.getAttribute("href")))`, "true")
		want(t, p, `/[\u202e\x1b]/.test(document.body.textContent)`, "false")
		want(t, p, "document.documentElement.scrollWidth <= innerWidth", "true")
	}
	p.Click(`.node[href*="javascript"] rect`)
	p.WaitText("#panel", "shop/cart")
}

// lowContrast lists the elements whose text misses WCAG AA's ratio of 4.5.
const lowContrast = `(() => {
	const canvas = new OffscreenCanvas(1, 1).getContext("2d", {willReadFrequently: true});
	const luminance = (colors) => {
		for (const color of colors) { canvas.fillStyle = color; canvas.fillRect(0, 0, 1, 1); }
		const [r, g, b] = [...canvas.getImageData(0, 0, 1, 1).data].map((v) => v <= 10 ? v / 3294 : ((v / 255 + 0.055) / 1.055) ** 2.4);
		return 0.2126 * r + 0.7152 * g + 0.0722 * b + 0.05;
	};
	const backgrounds = (e) => e ? [...backgrounds(e.parentElement), getComputedStyle(e).backgroundColor] : [];
	return [...document.body.querySelectorAll(":not(svg *)")].filter((e) => {
		const ratio = luminance([getComputedStyle(e).color]) / luminance(backgrounds(e));
		return [...e.childNodes].some((n) => n.nodeValue?.trim()) && Math.max(ratio, 1 / ratio) < 4.5;
	}).slice(0, 5).map((e) => e.outerHTML);
})()`

// outOfSight lists the elements that scroll sideways or reach beyond the window.
const outOfSight = `[...document.querySelectorAll("nav, nav a, .scroll, .node, .legend li, .chart text, td, button")].filter((e) => {
	const box = e.getBoundingClientRect();
	return box.left < 0 || box.right > innerWidth || (e.matches("nav, .scroll") && e.scrollWidth > e.clientWidth);
}).slice(0, 3).map((e) => location.pathname + " " + e.outerHTML.slice(0, 200))`

func TestBrowserThemesAndNarrowWindows(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newOutage(t)
	m.send(shop...)
	m.addGateway(-time.Hour)
	base := start(t, m.sources()...)
	p := open(t, base)
	p.Resize(390, 700)
	for _, path := range []string{"/map", "/map?select=north/shop/catalog", "/flows", "/services",
		"/service?name=shop/catalog", "/service?name=shop/cart", "/policies", "/gateways",
		"/policy?cluster=north&kind=NetworkPolicy&namespace=payments&name=ledger", "/"} {
		p.Open(base + path)
		p.Wait(`!document.body.innerText.includes("Loading")`)
		p.Eval(`document.querySelectorAll("details").forEach((d) => { d.open = true })`)
		want(t, p, "document.documentElement.scrollWidth <= innerWidth", "true")
		want(t, p, outOfSight, "")
		p.WantReadable()
		for _, scheme := range []string{"light", "dark"} {
			p.Prefer(scheme)
			want(t, p, lowContrast, "")
		}
	}
	const background = "getComputedStyle(document.body).backgroundColor"
	dark := p.Eval(background)
	p.Click("#theme")
	p.Open(base)
	if light := p.Eval(background); light == dark {
		t.Errorf("after the toggle and a reload, the background is still %s", dark)
	}
	p.Click("#theme")
	want(t, p, background, dark)
}
