// Package compose turns a Compose file into a specification, in which each container is a guest.
//
// The library of Docker Compose reads and merges the files, but forgets their lines, so places.go finds these again.
// keys.go says what becomes of each key.
package compose

import (
	"cmp"
	"context"
	"regexp"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"

	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// Options say which project to read.
type Options struct {
	Files   []string // each overrides the ones before it, and paths start beside the first
	Flags   Flags
	Environ []string // NAME=VALUE
	Name    string   // replaces that of the project, unless it is empty
	Text    []byte   // of the first file, if the caller has read it, which it must for "-"
}

// Project is what a Compose file describes.
type Project struct {
	Spec    *spec.Spec // until Provide, it names all images as if they were in registries
	Notices []string   // warnings of what differs from Docker, each with its file and line

	model   *types.Project
	noBuild bool
}

// Is reports whether a file is meant for Compose, and so is neither a specification nor a campaign.
func Is(text []byte) bool {
	f := parseFile("", typed.YAML(text))
	if f.syntax.Count > 0 {
		return regexp.MustCompile(`(?m)^services:`).Match(f.text)
	}
	has := func(name string) bool {
		return slices.ContainsFunc(f.roots, func(root node) bool { return root.at(name).Node != nil })
	}
	return (has("services") || has("service") || has("include") || f.isAncient()) && !has("guests") && !has("spec")
}

// isAncient reports whether a file has version 1 of the format, in which the services are at the top.
func (f *file) isAncient() bool {
	return len(f.roots) == 1 && f.roots[0].Kind == yaml.MappingNode && f.roots[0].at("services").Node == nil &&
		f.roots[0].at("include").Node == nil && slices.ContainsFunc(f.roots[0].Content, func(n *yaml.Node) bool {
		return cmp.Or(node{Node: n}.at("image"), node{Node: n}.at("build")).Node != nil
	})
}

// Read reads a project. It builds and pulls nothing. Mistakes in the files come all at once, as *yamlwalk.Problems.
func Read(ctx context.Context, o Options) (*Project, error) {
	if len(o.Files) == 0 {
		return nil, fault.New(fault.Invalid, "no Compose file is named")
	}
	r := &reading{flags: o.Flags}
	var s *spec.Spec
	var err error
	warnings := warningsOf(func() { s, err = r.read(ctx, o) })
	if err != nil {
		return nil, err
	}
	if err := r.err(); err != nil {
		return nil, err
	}
	r.passOn(warnings)
	return &Project{Spec: s, Notices: r.notices(), model: r.model, noBuild: o.Flags.NoBuild}, nil
}

// reading is the state of one Read.
type reading struct {
	report
	flags  Flags
	model  *types.Project
	guests map[string][]string // of each service
}

// read returns an error only for what is no problem of a line.
func (r *reading) read(ctx context.Context, o Options) (*spec.Spec, error) {
	in, err := r.open(o)
	if err != nil {
		return nil, err
	}
	if r.named == 1 && r.files[0].isAncient() {
		r.refuse(nil, "this is version 1 of the format, which Docker has given up, too; put all below the key services")
		return nil, nil
	}
	// The library stops at its first objection. Without its checks, it gets far enough for ours, which go on.
	_, _, objection := in.load(ctx, true)
	var tree map[string]any
	if r.model, tree, err = in.load(ctx, false); err != nil {
		r.objection(cmp.Or(objection, err))
		return nil, nil
	}
	if err := r.flags.check(r.model); err != nil {
		return nil, err
	}
	r.scale()
	r.checkKeys(tree)
	s, err := r.cluster()
	if objection != nil && (len(r.problems) == 0 || !isRepeated(objection)) {
		r.objection(objection)
	}
	return s, err
}
