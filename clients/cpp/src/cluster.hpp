// The rules that tell a client's cluster from strangers ("Clusters" in spec/protocol.md). No I/O.
#pragma once

#include "openmessaging/codes.hpp"
#include "url.hpp"
#include "wire.hpp"

namespace oms::detail {

/// The reason for having no connection. Its code is 0 unless a server or a check refused.
using Trouble = wire::Refusal;

bool has_code(const Trouble& trouble, Code code);
bool is_not_leader(const Trouble& trouble);

class Judge {
public:
    /// None for a server that is no node.
    using View = std::optional<wire::ClusterView>;
    struct Probed {
        View view{};
        std::optional<Trouble> trouble{};
    };
    /// The latest outcome of probing each address.
    using Probes = std::map<Address, Probed>;
    struct Verdict {
        /// The addresses to sign in at; if there are none, `trouble` says why.
        std::vector<Address> found{};
        /// False: more probes may change it.
        bool is_final = false;
        Trouble trouble{};
    };

    explicit Judge(std::vector<Address> hosts) : hosts_(std::move(hosts)) {}

    /// The configured addresses, then the learned ones.
    [[nodiscard]] std::vector<Address> addresses() const;
    /// The reason not to use a server; empty if there is none.
    [[nodiscard]] std::string objection(const View& view) const;
    /// Takes the identity and the members from a view without objection. Only a leader's removes members.
    void learn(const wire::ClusterView& view);
    /// Looks for a node that serves in at least `term`, or if no host is a node, for those that answered.
    Verdict conclude(const Probes& probes, std::int64_t term);

private:
    void choose(const Probes& probes);

    std::vector<Address> hosts_, members_;
    bool chosen_ = false, saw_node_ = false;
    std::string name_, id_;
};

}  // namespace oms::detail
