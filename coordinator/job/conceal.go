package job

import (
	"bytes"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"fermata/coordinator/store"
	"fermata/protocol/fault"
)

// The name of a cluster says who runs what. Users share nodes and the repository, so an error from either may
// name the cluster of somebody else.

// clusterNames find the names of clusters in a message, each as its first group. An operator's cluster may have any
// name, so only its place shows it.
var clusterNames = []*regexp.Regexp{
	regexp.MustCompile(`\b(job-[1-9][0-9]*-[a-z0-9](?:[a-z0-9-]*[a-z0-9])?)`),
	regexp.MustCompile(`(?:^|[ ("'])` + clusterName + `@[0-9]+(?:$|[ ,:;)"']|\.$|\. )`), // a checkpoint or a round
	regexp.MustCompile(`\b(?:of cluster|epochs of) ` + clusterName),
	regexp.MustCompile(`/(?:clusters|claims)/` + clusterName + `(?:$|[/:]\.?(?:bury\.)?[0-9]{20}|: )`),
	regexp.MustCompile(`[0-9a-f]{32}\.` + clusterName + `\.[0-9]{20}\.pack`),
}

const clusterName = `([a-z0-9][a-z0-9-]*)`

const concealed = "(cluster of another user)"

// concealer removes the names of other users' clusters from what a job gets.
type concealer struct {
	uid   uint32
	known []byte // the job's specification, whose paths may look like such names
}

func (c concealer) text(s string) string {
	own := store.JobCluster(c.uid, "")
	conceal := func(name string) string {
		if strings.HasPrefix(name, own) || bytes.Contains(c.known, []byte(name)) {
			return name
		}
		return concealed
	}
	for _, place := range clusterNames {
		for _, at := range slices.Backward(place.FindAllStringSubmatchIndex(s, -1)) {
			s = s[:at[2]] + conceal(s[at[2]:at[3]]) + s[at[3]:]
		}
	}
	return s
}

func (c concealer) err(err error) error {
	if err == nil || c.text(err.Error()) == err.Error() {
		return err
	}
	return fault.New(fault.ClassOf(err), "%s", c.text(err.Error()))
}

// reply returns a reply, or a copy of it with other sentences. Single words stay, because a guest may have any name.
func (c concealer) reply(reply any) any {
	m, isMessage := reply.(proto.Message)
	if !isMessage || !c.sentences(m, func(protopath.Values, string) {}) {
		return reply
	}
	m = proto.Clone(m) // the history shares its entries
	c.sentences(m, func(at protopath.Values, text string) {
		parent, step := at.Index(-2).Value, at.Index(-1).Step
		switch value := protoreflect.ValueOfString(text); step.Kind() {
		case protopath.FieldAccessStep:
			parent.Message().Set(step.FieldDescriptor(), value)
		case protopath.ListIndexStep:
			parent.List().Set(step.ListIndex(), value)
		case protopath.MapIndexStep:
			parent.Map().Set(step.MapIndex(), value)
		}
	})
	return m
}

// sentences calls replace for each sentence in m that has to change, and reports whether there was one.
func (c concealer) sentences(m proto.Message, replace func(at protopath.Values, text string)) (found bool) {
	_ = protorange.Range(m.ProtoReflect(), func(at protopath.Values) error { // only this function could fail
		if s, isText := at.Index(-1).Value.Interface().(string); isText && strings.Contains(s, " ") && c.text(s) != s {
			found = true
			replace(at, c.text(s))
		}
		return nil
	})
	return found
}
