// The client that an access point owns.
#pragma once

#include <set>

#include "client.hpp"

namespace oms::detail {

class Session : public Client {
public:
    /// Starts the thread, and returns once it is connected. The caller must call `close` in the end.
    static std::shared_ptr<Session> open(std::string_view url, AccessPointOptions options);

    /// Stops the members, then the thread. In that thread itself it does not wait for this.
    virtual void close() noexcept = 0;
    [[nodiscard]] virtual KeyValue attributes() const = 0;
    [[nodiscard]] virtual std::set<std::string> capabilities() const = 0;
};

}  // namespace oms::detail
