// The search for a server that may be used: HELLO, probes and signing in.
#pragma once

#include "cluster.hpp"
#include "settings.hpp"

namespace oms::detail {

/// The stream after a WELCOME, which must be handed on at once; or no stream, and the reason.
struct Greeted {
    std::unique_ptr<Stream> stream{};
    Address address{};
    wire::Welcome welcome{};
    Trouble trouble{};
};

/// Does one search at a time, in the loop's thread.
class Finder {
public:
    Finder(Loop& loop, const Settings& settings, std::string channel);
    ~Finder();

    /// Makes one attempt to connect. Throws, instead of calling `done`, if the key or the files for TLS are refused.
    void find(std::string key, std::function<void(Greeted)> done);
    /// Probes for a few seconds, and calls `found` if a node serves in a later term than the last leader.
    void seek_successor(std::function<void(const Address&)> found);
    [[nodiscard]] bool is_busy() const { return greeting_ || survey_; }
    void cancel();

private:
    class Greeting;
    class Survey;

    void survey(std::int64_t term, std::function<void(Judge::Verdict)> done);
    void join_leader();
    /// Signs in at the first address that accepts.
    void join(std::vector<Address> addresses, Trouble trouble, bool surveyed);
    [[nodiscard]] std::optional<Trouble> exposure(const Address& address) const;

    Loop& loop_;
    const Settings& settings_;
    Judge judge_;
    std::string channel_, key_;
    std::int64_t term_ = 0;
    std::shared_ptr<TlsContext> tls_;
    std::function<void(Greeted)> done_;
    std::unique_ptr<Greeting> greeting_;
    std::unique_ptr<Survey> survey_;
};

/// The exception for a trouble that has a code.
std::exception_ptr error_of(const Trouble& trouble);

}  // namespace oms::detail
