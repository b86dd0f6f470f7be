package house

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// arrow is a forbidden import, whether direct or through other packages.
type arrow struct {
	from   string // a package, or all packages below a folder if it ends in /...
	to     string // as from
	except string // a package that may be imported nevertheless
	reason string
	remedy string
}

var forbidden = []arrow{
	{from: "fermata/coordinator/...", to: "fermata/nodeagent/...",
		reason: "coordinator and node agent run on different machines and communicate only over the network",
		remedy: "move shared code to protocol, or add a call to protocol/api"},
	{from: "fermata/nodeagent/...", to: "fermata/coordinator/...",
		reason: "coordinator and node agent run on different machines and communicate only over the network",
		remedy: "move shared code to protocol, or add a call to protocol/api"},
	{from: "fermata/coordinator/...", to: "fermata/vmm/...",
		reason: "the coordinator does not depend on how virtual machines are run",
		remedy: "let the node agent do the work and report the result"},
	{from: "fermata/protocol/...", to: "fermata/vmm/...",
		reason: "protocol, vmm and imageio do not know each other, so that each can be understood and replaced alone",
		remedy: "join them in nodeagent"},
	{from: "fermata/protocol/...", to: "fermata/imageio/...",
		reason: "protocol, vmm and imageio do not know each other, so that each can be understood and replaced alone",
		remedy: "join them in nodeagent or coordinator"},
	{from: "fermata/vmm/...", to: "fermata/imageio/...", except: "fermata/imageio/extent",
		reason: "protocol, vmm and imageio do not know each other; they share only byte ranges (imageio/extent)",
		remedy: "let the caller in nodeagent pass the bytes on, or accept an interface declared in vmm"},
	{from: "fermata/vmm/...", to: "fermata/protocol/...", except: "fermata/protocol/wait",
		reason: "protocol, vmm and imageio do not know each other; vmm has its own sentinel errors, and shares only protocol/wait",
		remedy: "return an error of package vmm and classify it in nodeagent"},
	{from: "fermata/imageio/...", to: "fermata/vmm/...",
		reason: "protocol, vmm and imageio do not know each other, so that each can be understood and replaced alone",
		remedy: "accept an interface declared in imageio"},
	{from: "fermata/imageio/...", to: "fermata/protocol/...", except: "fermata/protocol/wait",
		reason: "protocol, vmm and imageio do not know each other; imageio has its own sentinel errors, and shares only protocol/wait",
		remedy: "return an error of package imageio and classify it in nodeagent or coordinator"},
	{from: "fermata/cmd/internal/...", to: "fermata/cmd/internal/cluster",
		reason: "cluster has the operator's commands, and no work that others need",
		remedy: "move the shared code down to a library"},
}

// forTests are the packages that every test may import.
var forTests = []string{
	"fermata/protocol/mustrun",       // skips tests that the machine cannot run
	"fermata/protocol/wait/waittest", // waits for a condition
}

// Layers, from the top.
var (
	services  = []string{"fermata/coordinator/...", "fermata/nodeagent/..."}
	libraries = []string{"fermata/protocol/...", "fermata/vmm/...", "fermata/imageio/..."}
)

// agentLayers are the parts of the node agent, from the top.
var agentLayers = []string{
	"fermata/nodeagent", "fermata/nodeagent/lifecycle", "fermata/nodeagent/member", "fermata/nodeagent/lazydisk",
	"fermata/nodeagent/wire", "fermata/nodeagent/guest", "fermata/nodeagent/hostfile",
}

// arrows returns the imports in forbidden, and all imports from a layer to a higher one.
func arrows() []arrow {
	rules := slices.Clone(forbidden)
	for i, part := range agentLayers {
		for _, above := range agentLayers[:i] {
			rules = append(rules, arrow{from: part, to: above,
				reason: "each part of the node agent can be understood without the parts above it",
				remedy: "move the shared code down, or accept an interface"})
		}
	}
	for _, library := range libraries {
		for _, service := range services {
			rules = append(rules, arrow{from: library, to: service,
				reason: "a library does not depend on its users",
				remedy: "move the shared code down to a library, or accept an interface"})
		}
	}
	for _, layer := range slices.Concat(services, libraries) {
		for _, above := range []string{"fermata/cmd/...", "fermata/experiments/..."} {
			rules = append(rules, arrow{from: layer, to: above,
				reason: "cmd and experiments connect the services and the libraries, which do not depend on them",
				remedy: "move the shared code down to a service or a library"})
		}
	}
	return rules
}

func TestImports_OnlyGoDown(t *testing.T) {
	graph := imports(packages(t))
	for _, p := range packages(t) {
		for _, rule := range arrows() {
			if !within(p.ImportPath, rule.from) {
				continue
			}
			if path := reach(graph, p.ImportPath, rule); path != nil {
				t.Errorf("%s must not import %s, but does: %s\n\twhy: %s\n\tinstead: %s",
					p.ImportPath, rule.to, strings.Join(path, " → "), rule.reason, rule.remedy)
			}
		}
	}
}

// TestImports_TestsKeepToTheArrows checks the direct imports of tests. A test may import what
// its package may import, and the packages in forTests.
func TestImports_TestsKeepToTheArrows(t *testing.T) {
	for _, p := range packages(t) {
		for _, rule := range arrows() {
			if !within(p.ImportPath, rule.from) {
				continue
			}
			for _, to := range slices.Concat(p.TestImports, p.XTestImports) {
				if within(to, rule.to) && to != rule.except && !slices.Contains(forTests, to) {
					t.Errorf("the tests of %s must not import %s\n\twhy: %s\n\tinstead: %s, or move the test to experiments",
						p.ImportPath, to, rule.reason, rule.remedy)
				}
			}
		}
	}
}

// TestImports_LibrariesDoNotImportCommands needs no list. The commands are the packages that the program itself
// imports, and that import cobra. All others in cmd/internal are libraries.
func TestImports_LibrariesDoNotImportCommands(t *testing.T) {
	const program, below, cobra = "fermata/cmd/fermata", "fermata/cmd/internal/...", "github.com/spf13/cobra"
	graph := imports(packages(t))
	commandLine := []string{cobra, "github.com/spf13/pflag"}
	for _, p := range graph[program] {
		if within(p, below) && slices.Contains(graph[p], cobra) {
			commandLine = append(commandLine, p)
		}
	}
	if !slices.Contains(commandLine, "fermata/cmd/internal/verb") {
		t.Fatalf("verb is not among the commands, so libraries could import it: %q", commandLine)
	}
	for _, p := range packages(t) {
		if !within(p.ImportPath, below) || slices.Contains(commandLine, p.ImportPath) {
			continue
		}
		for _, to := range p.Imports {
			if slices.Contains(commandLine, to) {
				t.Errorf("%s must not import %s\n\twhy: a library serves any caller, so it knows no flags or commands"+
					"\n\tinstead: let the command pass values in, or move the shared code down to a library",
					p.ImportPath, to)
			}
		}
	}
}

// alone lists the packages that may only use the standard library, with the reason.
var alone = map[string]string{
	"fermata/protocol/round": "the protocol core is a pure state machine, and everything that it imports must be understood and trusted as well",
	"fermata/protocol/cut":   "the switch, the simulator and the explorer share the rule for cuts, and nothing else",
	"fermata/imageio/extent": "byte ranges are shared by libraries that must not know each other",
	"fermata/protocol/wait":  "waiting is shared by libraries that must not know each other",
}

func TestImports_StandardLibraryOnly(t *testing.T) {
	for _, p := range packages(t) {
		reason, ok := alone[p.ImportPath]
		if !ok {
			continue
		}
		for _, to := range p.Imports {
			if strings.Contains(firstPart(to), ".") || firstPart(to) == module {
				t.Errorf("%s may only use the standard library, but imports %s\n\twhy: %s\n\tinstead: let the caller pass in what the package needs",
					p.ImportPath, to, reason)
			}
		}
	}
}

func TestImports_LibrariesDoNotLog(t *testing.T) {
	loggers := []string{"github.com/hashicorp/go-hclog", "log", "log/slog"}
	for _, p := range packages(t) {
		if !within(p.ImportPath, "fermata/imageio/...") && !within(p.ImportPath, "fermata/vmm/...") && !within(p.ImportPath, "fermata/protocol/...") {
			continue
		}
		for _, to := range p.Imports {
			if slices.Contains(loggers, to) {
				t.Errorf("%s must not import %s\n\twhy: a library does not decide what is logged\n\tinstead: return the error, or call an optional Events callback",
					p.ImportPath, to)
			}
		}
	}
}

// TestArrows_NameWhatExists finds rules that check nothing because a package was renamed.
func TestArrows_NameWhatExists(t *testing.T) {
	named := slices.Collect(maps.Keys(alone))
	for _, rule := range arrows() {
		named = append(named, rule.from, rule.to)
		if rule.except != "" {
			named = append(named, rule.except)
		}
	}
	for _, pattern := range named {
		if !slices.ContainsFunc(packages(t), func(p pkg) bool { return within(p.ImportPath, pattern) }) {
			t.Errorf("no package matches %s, so the rule for it checks nothing\n\tinstead: correct or delete the rule", pattern)
		}
	}
}

func imports(pkgs []pkg) map[string][]string {
	graph := map[string][]string{}
	for _, p := range pkgs {
		graph[p.ImportPath] = p.Imports
	}
	return graph
}

// reach returns the chain of imports from a package to one that rule forbids, or nil if there is
// none.
func reach(graph map[string][]string, from string, rule arrow) []string {
	seen := map[string]bool{from: true}
	ways := [][]string{{from}}
	for len(ways) > 0 {
		way := ways[0]
		ways = ways[1:]
		for _, to := range graph[way[len(way)-1]] {
			if seen[to] || to == rule.except {
				continue
			}
			seen[to] = true
			next := append(slices.Clone(way), to)
			if within(to, rule.to) {
				return next
			}
			ways = append(ways, next)
		}
	}
	return nil
}

// within reports whether the package path matches pattern, a package or a folder with /... .
func within(path, pattern string) bool {
	folder, wide := strings.CutSuffix(pattern, "/...")
	return path == folder || wide && strings.HasPrefix(path, folder+"/")
}

func firstPart(path string) string {
	first, _, _ := strings.Cut(path, "/")
	return first
}

func TestReach_FindsTheWay(t *testing.T) {
	graph := map[string][]string{"a": {"b", "ok"}, "b": {"c/d"}, "ok": {"c/x"}}
	rule := arrow{to: "c/...", except: "ok"}
	if got := strings.Join(reach(graph, "a", rule), " "); got != "a b c/d" {
		t.Errorf("chain of imports %q, want a b c/d", got)
	}
	if got := reach(map[string][]string{"a": {"ok"}, "ok": {"c/x"}}, "a", rule); got != nil {
		t.Errorf("chain of imports %q through an exception, want none", got)
	}
}
