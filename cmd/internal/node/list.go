package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// nodeList holds the nodes that the arguments of a command name.
type nodeList struct {
	names  []string // sorted, without duplicates, at least one
	single bool     // the only argument is a plain name, so the output is that node's document and not a list
}

func parseNodeList(args []string) (nodeList, error) {
	names, err := typed.Hosts(strings.Join(args, ","), verb.MaxHosts)
	if err != nil {
		return nodeList{}, err
	}
	if len(names) == 0 {
		return nodeList{}, errors.New("NODE is empty")
	}
	slices.Sort(names)
	return nodeList{names: slices.Compact(names), single: slices.Equal(args, names[:1])}, nil
}

// onNodes completes a command whose arguments are lists of nodes. do runs only if all of them exist.
func (o *operator) onNodes(c *cobra.Command, do func(context.Context, *remote.Conn, nodeList) error) *cobra.Command {
	var nodes nodeList
	c.ValidArgsFunction = o.completeNodeList
	c.Args = func(c *cobra.Command, args []string) (err error) {
		if err := verb.Names(slices.Repeat([]string{"NODE"}, max(len(args), 1))...)(c, args); err != nil {
			return err
		}
		if nodes, err = parseNodeList(args); err != nil {
			return fmt.Errorf("%s: %w", c.CommandPath(), err)
		}
		return nil
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		return o.Call(c.Context(), c.Name()+" node "+strings.Join(args, ","), func(conn *remote.Conn) error {
			if err := nodes.checkKnown(c.Context(), conn); err != nil {
				return err
			}
			return do(c.Context(), conn, nodes)
		})
	}
	return c
}

// checkKnown keeps a mistyped list from taking effect in part.
func (l nodeList) checkKnown(ctx context.Context, conn *remote.Conn) error {
	if l.single {
		return nil
	}
	reply, err := conn.ListNodes(ctx, &api.ListNodesRequest{})
	if err != nil {
		return err
	}
	known := slices.Sorted(slices.Values(verb.Each(reply.GetNodes(), (*api.NodeInfo).GetName)))
	for _, name := range l.names {
		if _, found := slices.BinarySearch(known, name); !found {
			return fault.WithHint(fault.New(fault.NotFound, "node %s has never registered, so nothing was done", name),
				text.DidYouMean(name, known))
		}
	}
	return nil
}

// printEach calls do for each node, also after a failure, and prints the results of those that succeed.
func printEach[D render.Document](ctx context.Context, o *operator, l nodeList, do func(string) (D, error)) error {
	if l.single {
		doc, err := do(l.names[0])
		if err != nil {
			return err
		}
		return o.Print(doc)
	}
	var all view.PerNode[D]
	var errs []error
	for _, name := range l.names {
		doc, err := do(name)
		if err == nil {
			all.Nodes = append(all.Nodes, doc)
			continue
		}
		if errs = append(errs, fmt.Errorf("%s: %w", name, err)); ctx.Err() != nil {
			break
		}
	}
	if len(all.Nodes) > 0 {
		errs = append(errs, o.Print(all))
	}
	return errors.Join(errs...)
}

// completeNodeList completes an argument that names nodes.
func (o *operator) completeNodeList(c *cobra.Command, args []string, toComplete string) (
	[]cobra.Completion, cobra.ShellCompDirective,
) {
	words, _ := o.CompleteNodes(c, args, toComplete)
	words = slices.DeleteFunc(words, func(w string) bool { return slices.Contains(args, w) })
	return words, cobra.ShellCompDirectiveNoFileComp
}
