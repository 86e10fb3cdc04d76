#include "cluster.hpp"

#include <algorithm>

namespace oms::detail {
namespace {

/// Bounds the addresses that servers can make a client dial.
constexpr std::size_t max_members = 64;

bool is_among(const Address& address, const std::vector<Address>& addresses) {
    return std::find(addresses.begin(), addresses.end(), address) != addresses.end();
}

std::size_t count_among(const std::vector<Address>& some, const std::vector<Address>& addresses) {
    return static_cast<std::size_t>(
        std::count_if(some.begin(), some.end(), [&](const Address& each) { return is_among(each, addresses); }));
}

std::vector<Address> members_of(const wire::ClusterView& view) {
    std::vector<Address> members;
    for (const auto& node : view.nodes) {
        const auto& [host, port] = node.second;
        if (port < 1 || port > 65535 || members.size() == max_members) continue;
        members.push_back({host, static_cast<std::uint16_t>(port)});
    }
    return members;
}

bool same_cluster(const wire::ClusterView& a, const wire::ClusterView& b) { return a.name == b.name && a.id == b.id; }

}  // namespace

bool has_code(const Trouble& trouble, Code code) { return trouble.code == static_cast<int>(code); }

bool is_not_leader(const Trouble& trouble) {
    return has_code(trouble, Code::service_not_available) &&
           (trouble.kind == "not_leader" || trouble.field == "leader");
}

std::vector<Address> Judge::addresses() const {
    auto all = hosts_;
    for (const auto& member : members_) {
        if (!is_among(member, all)) all.push_back(member);
    }
    return all;
}

std::string Judge::objection(const View& view) const {
    if (!view) return saw_node_ ? "it is not a node of a cluster, unlike another host" : "";
    if (!chosen_) return {};
    if (view->name != name_) return "it is a node of the cluster '" + view->name + "', not of '" + name_ + "'";
    if (view->id.empty() || id_.empty()) {
        if (2 * count_among(members_, members_of(*view)) > members_.size()) return {};
        return "it is a node of another cluster named '" + name_ + "'";
    }
    if (view->id == id_) return {};
    return "its cluster '" + name_ + "' has another id: it was restored or recovered, or is another one. " +
           "Connect anew to accept that";
}

void Judge::learn(const wire::ClusterView& view) {
    chosen_ = saw_node_ = true;
    name_ = view.name;
    if (!view.id.empty()) id_ = view.id;
    if (view.serving) members_.clear();
    for (auto& member : members_of(view)) {
        if (members_.size() < max_members && !is_among(member, members_)) members_.push_back(std::move(member));
    }
}

void Judge::choose(const Probes& probes) {
    const wire::ClusterView* best = nullptr;
    // The hosts that speak for a cluster, and those that it names.
    std::pair<std::size_t, std::size_t> best_score;
    bool tie = false;
    for (const auto& probe : probes) {
        const auto& view = probe.second.view;
        if (!view || view->term == 0) continue;
        const auto members = members_of(*view);
        std::pair score{std::size_t{0}, count_among(hosts_, members)};
        for (const auto& host : hosts_) {
            const auto other = probes.find(host);
            bool speaks = is_among(host, members);
            if (other != probes.end() && !other->second.trouble) {
                const auto& theirs = other->second.view;
                speaks = theirs && (theirs->term == 0 ? speaks : same_cluster(*view, *theirs));
            }
            score.first += speaks ? 1 : 0;
        }
        if (best == nullptr || score > best_score) {
            best = &*view;
            best_score = score;
            tie = false;
        } else if (score == best_score && !same_cluster(*view, *best)) {
            tie = true;
        }
    }
    const bool all_have_ended = probes.size() >= hosts_.size();
    if (best != nullptr && !tie && (all_have_ended || 2 * best_score.first > hosts_.size())) learn(*best);
}

Judge::Verdict Judge::conclude(const Probes& probes, std::int64_t term) {
    for (const auto& probe : probes) saw_node_ = saw_node_ || probe.second.view;
    if (!chosen_) choose(probes);
    Verdict verdict{.is_final = true};
    auto& problems = verdict.trouble.reason;
    bool electing = false;
    for (const auto& address : addresses()) {
        const auto note = [&](const std::string& problem) {
            problems += (problems.empty() ? "" : "; ") + address.text() + ": " + problem;
        };
        const auto probe = probes.find(address);
        if (probe == probes.end()) {
            verdict.is_final = false;
            note("it does not answer");
            continue;
        }
        const auto& [view, trouble] = probe->second;
        if (!saw_node_ && (!trouble || trouble->code != 0)) {
            verdict.found.push_back(address);
        } else if (trouble) {
            note(trouble->reason);
        } else if (const auto why = objection(view); !view || !why.empty()) {
            note("a stranger answers: " + why);
        } else if (!chosen_ && view->term > 0) {
            note("it is a node of '" + view->name + "', which most hosts are not");
        } else {
            if (chosen_) learn(*view);
            if (chosen_ && view->serving && view->term >= term) return {{address}, true};
            note("it does not lead");
            electing = true;
        }
    }
    if (!electing) return verdict;
    return {.trouble = {.code = static_cast<int>(Code::service_not_available),
                        .reason = "no leader of the cluster was found (" + problems + ")",
                        .next_step = "See that most of its nodes run, and that this machine reaches them",
                        .field = "leader"}};
}

}  // namespace oms::detail
