package setup

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/internal/yamlwalk"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/typed"
)

// settings is a mapping in a configuration file, with its comments.
type settings struct{ node *yaml.Node }

func newSettings(comment string) settings {
	return settings{&yaml.Node{Kind: yaml.MappingNode, HeadComment: comment}}
}

// parseSettings parses the content of a configuration file. It writes aliases out, so that an edit changes one setting.
func parseSettings(f file) (s settings, err error) {
	var report yamlwalk.Report
	if root := report.Parse(typed.YAML(f.data)); root.Is(yaml.MappingNode) {
		s.node, _ = root.WrittenOut()
	} else if report.Count == 0 {
		return s, fault.New(fault.Invalid, "%s has no settings", f.name)
	}
	return s, report.Err(f.name)
}

func (s settings) index(key string) int {
	for i := 0; i+1 < len(s.node.Content); i += 2 {
		if s.node.Content[i].Value == key {
			return i
		}
	}
	return -1
}

// get returns the value of a key, which is empty if the key is missing.
func (s settings) get(key string) *yaml.Node {
	if i := s.index(key); i >= 0 {
		return s.node.Content[i+1]
	}
	return &yaml.Node{}
}

// parentOf returns the mapping that holds a key such as tier.dir, and the last part of the key.
func (s settings) parentOf(key string) (parent settings, last string) {
	if first, rest, nested := strings.Cut(key, "."); nested {
		return settings{s.get(first)}.parentOf(rest)
	}
	return s, key
}

// put sets a key. Without a comment, it keeps the one that the key has.
func (s settings) put(key string, value *yaml.Node, comment string) {
	value.LineComment = comment
	if comment == "" {
		value.LineComment = s.get(key).LineComment
	}
	if i := s.index(key); i >= 0 {
		s.node.Content[i+1] = value
		return
	}
	s.node.Content = append(s.node.Content, scalar(key), value)
}

// set sets a key to a string, unless that is empty.
func (s settings) set(key, value, comment string) {
	if value != "" {
		s.put(key, scalar(value), comment)
	}
}

func (s settings) remove(keys ...string) {
	for _, key := range keys {
		if i := s.index(key); i >= 0 {
			s.node.Content = slices.Delete(s.node.Content, i, i+2)
		}
	}
}

func scalar(value string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: value}
}

func list(values ...string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.SequenceNode, Style: yaml.FlowStyle}
	for _, v := range values {
		n.Content = append(n.Content, scalar(v))
	}
	return n
}

// setCertificate names the files of the certificate for a role.
func (s settings) setCertificate(dir string, role identity.Role) {
	s.set("certificate", filepath.Join(dir, string(role)+".crt"), "")
	s.set("key", filepath.Join(dir, string(role)+".key"), "")
	s.set("ca", filepath.Join(dir, identity.CACertFile), "")
}

// setNode sets the name and the addresses of an agent.
func (s settings) setNode(name, host string) {
	s.set("name", name, "the name in the certificate")
	s.set("listen", listenAt(host, agentPort), "for coordinators")
	s.set("advertise", net.JoinHostPort(host, agentPort), "")
	s.set("fabric_listen", listenAt(host, fabricPort), "for other agents")
	s.set("fabric_advertise", net.JoinHostPort(host, fabricPort), "")
}

// setCoordinator sets the addresses of a coordinator.
func (s settings) setCoordinator(host string) {
	s.put("listen", list(listenAt(host, coordinatorPort)), "for operators and agents")
	s.set("advertise", net.JoinHostPort(host, coordinatorPort), "")
}

// move changes all paths in the directory from to the directory to.
func (s settings) move(from, to string) {
	if rest, found := strings.CutPrefix(s.node.Value+"/", from+"/"); found {
		s.node.Value = filepath.Join(to, rest)
	}
	for _, n := range s.node.Content {
		settings{n}.move(from, to)
	}
}

// file encodes the settings as the file with this name.
func (s settings) file(name string) (file, error) {
	root := *s.node
	doc := yaml.Node{Kind: yaml.DocumentNode, HeadComment: root.HeadComment, Content: []*yaml.Node{&root}}
	root.HeadComment = ""
	var text bytes.Buffer
	e := yaml.NewEncoder(&text)
	e.SetIndent(2)
	if err := errors.Join(e.Encode(&doc), e.Close()); err != nil {
		return file{}, fmt.Errorf("encode %s: %w", name, err)
	}
	return file{name, text.Bytes()}, nil
}

// operatorFile returns operator.yaml.
func operatorFile(dir string, coordinators []string) (file, error) {
	s := newSettings("Where the command line finds the coordinators.")
	s.put("coordinator", list(coordinators...), "")
	s.set("certs", dir, "directory of operator.crt, operator.key and ca.crt")
	return s.file(operatorYAML)
}
