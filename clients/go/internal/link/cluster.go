package link

import (
	"fmt"
	"net"
	"slices"
	"strconv"

	"openmessaging/oms/internal/wire"
)

// maxMembers bounds the addresses that servers can make a client dial.
const maxMembers = 64

// judge tells the client's cluster from strangers, by "Strangers" in spec/protocol.md. It does no I/O.
type judge struct {
	hosts    []string // as configured
	members  []string // as learned from the chosen cluster
	chosen   bool
	name, id string
	sawNode  bool
}

// addresses returns the configured and the learned addresses.
func (j *judge) addresses() []string {
	all := slices.Clone(j.hosts)
	for _, member := range j.members {
		if !slices.Contains(all, member) {
			all = append(all, member)
		}
	}
	return all
}

func membersOf(view *wire.ClusterView) []string {
	var members []string
	for _, node := range view.Nodes {
		members = append(members, net.JoinHostPort(node.First, strconv.FormatInt(node.Second, 10)))
	}
	slices.Sort(members)
	return members[:min(len(members), maxMembers)]
}

func countIn(addresses, members []string) (n int) {
	for _, address := range addresses {
		if slices.Contains(members, address) {
			n++
		}
	}
	return n
}

// check returns why a server with this view, nil for none, must not be used.
func (j *judge) check(view *wire.ClusterView) error {
	switch {
	case view == nil && j.sawNode:
		return fmt.Errorf("it is not a node of a cluster, unlike another host")
	case view == nil || !j.chosen:
		return nil
	case view.Name != j.name:
		return fmt.Errorf("it is a node of the cluster %q, not of %q", view.Name, j.name)
	case view.ID == "" || j.id == "":
		if 2*countIn(j.members, membersOf(view)) <= len(j.members) {
			return fmt.Errorf("it is a node of another cluster named %q", view.Name)
		}
	case view.ID != j.id:
		return fmt.Errorf("its cluster %q has another id: it was restored or recovered, or is another one. "+
			"Connect anew to accept that", view.Name)
	}
	return nil
}

// learn takes the identity and the members of a view that has passed check. Only a leader's view removes members.
func (j *judge) learn(view *wire.ClusterView) {
	j.chosen, j.sawNode, j.name = true, true, view.Name
	if view.ID != "" {
		j.id = view.ID
	}
	if view.Serving {
		j.members = nil
	}
	for _, member := range membersOf(view) {
		if len(j.members) < maxMembers && !slices.Contains(j.members, member) {
			j.members = append(j.members, member)
		}
	}
}

// choose picks the cluster, if the answers so far allow it. A host that answered without being a node has
// the view nil. complete means that all other hosts have failed.
func (j *judge) choose(answers map[string]*wire.ClusterView, complete bool) {
	var best *wire.ClusterView
	var bestScore [2]int
	tie := false
	for _, host := range j.hosts {
		view := answers[host]
		if view == nil || view.Term == 0 {
			continue
		}
		members := membersOf(view)
		score := [2]int{0, countIn(j.hosts, members)}
		for _, other := range j.hosts {
			theirs, answered := answers[other]
			if !answered || theirs != nil && theirs.Term == 0 {
				score[0] += countIn([]string{other}, members)
			} else if sameCluster(view, theirs) {
				score[0]++
			}
		}
		if order := slices.Compare(score[:], bestScore[:]); order > 0 {
			best, bestScore, tie = view, score, false
		} else if order == 0 && !sameCluster(view, best) {
			tie = true
		}
	}
	if best != nil && !tie && (complete || 2*bestScore[0] > len(j.hosts)) {
		j.learn(best)
	}
}

func sameCluster(a, b *wire.ClusterView) bool { return b != nil && a.Name == b.Name && a.ID == b.ID }
