package trials

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	otlp "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"

	"fermata/experiments/labrun"
)

// collector receives the spans of a lab and its commands.
type collector struct {
	otlp.UnimplementedTraceServiceServer
	*rig
	endpoint string

	mu    sync.Mutex
	spans map[string]collected // by the IDs of trace and span; guarded by mu
}

type collected struct{ name, parent string }

// startCollector must be called before the lab starts.
func (r *rig) startCollector() *collector {
	socket := filepath.Join(r.Dir, "otlp.sock")
	l, err := net.Listen("unix", socket)
	r.check(err)
	c, server := &collector{rig: r, endpoint: "unix:" + socket, spans: map[string]collected{}}, grpc.NewServer()
	otlp.RegisterTraceServiceServer(server, c)
	go func() { _ = server.Serve(l) }() // spans would be missing
	r.Cleanup(server.Stop)
	r.Args = append(r.Args, "--traces", c.endpoint)
	return c
}

func (c *collector) Export(_ context.Context, req *otlp.ExportTraceServiceRequest,
) (*otlp.ExportTraceServiceResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, process := range req.GetResourceSpans() {
		for _, scope := range process.GetScopeSpans() {
			for _, s := range scope.GetSpans() {
				trace := string(s.GetTraceId())
				c.spans[trace+string(s.GetSpanId())] = collected{s.GetName(), trace + string(s.GetParentSpanId())}
			}
		}
	}
	return &otlp.ExportTraceServiceResponse{}, nil
}

// paths returns the name of each span after those of its ancestors.
func (c *collector) paths() (all []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.spans {
		path := s.name
		for s = c.spans[s.parent]; s.name != ""; s = c.spans[s.parent] {
			path = s.name + "/" + path
		}
		all = append(all, path)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// trace runs a command with traces. A command waits only briefly for its collector, so it may have to be repeated.
func (c *collector) trace(args ...string) {
	c.until("the span of the command", func() bool {
		cmd := exec.CommandContext(c.Context(), c.Fermata, append(args, "--lab", c.Dir)...)
		cmd.Env = append(os.Environ(), "FERMATA_TRACES="+c.endpoint)
		out, err := cmd.CombinedOutput()
		if err != nil {
			c.Fatalf("fermata %v: %v: %s", args, err, out)
		}
		return !strings.Contains(string(out), "cannot send the trace")
	})
}

// want waits for spans below a root.
func (c *collector) want(root string, paths ...string) {
	c.Helper()
	for _, path := range paths {
		arrived := func() (bool, error) { return slices.Contains(c.paths(), root+"/"+path), nil }
		if err := labrun.Poll(c.Context(), stepBudget, root+"/"+path, arrived); err != nil {
			c.Fatalf("%v; the spans are:\n%s", err, strings.Join(c.paths(), "\n"))
		}
	}
}
