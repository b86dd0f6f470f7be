package disk

import (
	"context"
	"encoding/json"
	"slices"

	"fermata/vmm/qmp"
)

// graph is QEMU's block layer (XDbgBlockGraph in qapi/block-core.json). Asking for it touches no file.
type graph struct {
	Nodes []graphNode
	Edges []struct {
		Parent, Child uint64
		Name          string
	}
}

type graphNode struct {
	ID   uint64
	Name string
}

// graph returns an empty graph if QEMU does not say.
func (d *Disks) graph(ctx context.Context) (g graph, err error) {
	err = d.Monitor.Execute(ctx, "x-debug-query-block-graph", nil, &g)
	return g, unlessRefused(err)
}

func (g graph) has(name string) bool {
	return slices.ContainsFunc(g.Nodes, func(n graphNode) bool { return n.Name == name })
}

// children returns the nodes that another one uses, by their roles.
func (g graph) children(parent string) map[string]string {
	names, children := map[uint64]string{}, map[string]string{}
	for _, n := range g.Nodes {
		names[n.ID] = n.Name
	}
	for _, e := range g.Edges {
		if names[e.Parent] == parent && names[e.Child] != "" {
			children[e.Name] = names[e.Child]
		}
	}
	return children
}

// file returns the node to which a filter passes its requests, or "".
func (g graph) file(filterNode string) string { return g.children(filterNode)["file"] }

// reaches reports whether a node is, or depends on, one of a kind.
func (g graph) reaches(name string, is func(string) bool) bool {
	for _, child := range g.children(name) {
		if g.reaches(child, is) {
			return true
		}
	}
	return is(name)
}

// options is BlockdevRef in qapi/block-core.json. Without a driver, it refers to the node with that name.
type options struct {
	Driver   string          `json:"driver"`
	Name     string          `json:"node-name,omitempty"`
	Discard  string          `json:"discard,omitempty"`
	Cache    map[string]bool `json:"cache,omitempty"`
	Size     int64           `json:"size,omitempty"`
	Filename string          `json:"filename,omitempty"`
	Group    string          `json:"throttle-group,omitempty"`
	Errors   []errorRule     `json:"inject-error,omitempty"`
	States   []stateRule     `json:"set-state,omitempty"`
	Interval int64           `json:"log-super-update-interval,omitempty"`

	File   *options `json:"file,omitempty"`
	Image  *options `json:"image,omitempty"`
	Log    *options `json:"log,omitempty"`
	Target *options `json:"target,omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (o *options) MarshalJSON() ([]byte, error) {
	if o.Driver == "" {
		return json.Marshal(o.Name)
	}
	type fields options
	return json.Marshal((*fields)(o))
}

func addNode(o *options) *qmp.Call { return &qmp.Call{Name: "blockdev-add", Arguments: o} }

// relay returns a node that passes all requests to file, which switchRelay can replace.
func relay(name string, file *options) *options {
	return &options{Driver: "raw", Name: name, Discard: "unmap", File: file}
}

// switchRelay returns the command that makes a relay use another node. Unlike switchDrive, it may be repeated. QEMU
// flushes the relay first, and refuses the command if that fails (bdrv_reopen_multiple in block.c).
func switchRelay(name, node string) *qmp.Call {
	arguments := map[string][]*options{"options": {relay(name, &options{Name: node})}}
	return &qmp.Call{Name: "blockdev-reopen", Arguments: arguments}
}
